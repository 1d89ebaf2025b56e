"""Applies the `include` and `exclude` options of the aggregations on terms."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from functools import partial
from typing import Any

import numpy as np
import re2

from services.search.engine.columns import Array
from services.search.engine.deadline import until_deadline
from services.search.engine.term_matching import REGEXP_BYTES_MAX
from services.search.query.regexp import compile_regexp

_STRING_SEED = 31
"""The seed with which OpenSearch hashes terms for partitions."""
_PATTERN_MEMORY_FACTOR = 4
"""A pattern for runs of lines gets this many times the memory of a pattern for one term."""
WINDOW_BYTES = 4096
"""The text that RE2 searches between two checks of the deadline. A large pattern takes up to 0.5 ms per byte."""


def _rotated(words: Array, bits: int) -> Array:
    return (words << bits) | (words >> (32 - bits))


def _hash_strings(terms: list[str]) -> Array:
    """Returns the 32-bit MurmurHash3 of each term, with which OpenSearch assigns it to a partition."""
    encoded = [term.encode() for term in terms]
    lengths = np.array([len(term) for term in encoded], np.int64)
    word_counts = (lengths + 3) // 4
    padded = b"".join([term + bytes(-len(term) % 4) for term in encoded])
    words: Array = np.frombuffer(padded, "<u4") * np.uint32(0xCC9E2D51)
    words = _rotated(words, 15) * np.uint32(0x1B873593)
    first_words = np.cumsum(word_counts) - word_counts

    # Each round mixes the next 32-bit word into the hash of every term that has one.
    hashes: Array = np.full(len(terms), _STRING_SEED, np.uint32)
    unfinished = np.flatnonzero(word_counts)
    rounds = 0
    while len(unfinished):
        next_words = words[first_words[unfinished] + rounds]
        mixed = hashes[unfinished] ^ next_words
        rounds += 1
        is_whole_word = lengths[unfinished] >= 4 * rounds
        hashes[unfinished] = np.where(is_whole_word, _rotated(mixed, 13) * 5 + 0xE6546B64, mixed)
        unfinished = unfinished[word_counts[unfinished] > rounds]

    # This is the finalization step of MurmurHash3.
    hashes ^= lengths.astype(np.uint32)
    hashes = (hashes ^ (hashes >> 16)) * np.uint32(0x85EBCA6B)
    hashes = (hashes ^ (hashes >> 13)) * np.uint32(0xC2B2AE35)
    hashes ^= hashes >> 16
    return hashes.view(np.int32).astype(np.int64)


def _hash_numbers(numbers: list[Any]) -> Array:
    """Returns Stafford's 64-bit mix 9 of each number, which OpenSearch uses for the same purpose."""
    values = np.array(numbers)
    bits = values.view(np.int64)
    if values.dtype == np.float64:  # Lucene's sortable form inverts the other bits of a negative float.
        bits = bits ^ ((bits >> 63) & (2**63 - 1))
    bits = bits.view(np.uint64)
    bits = (bits ^ (bits >> 32)) * np.uint64(0x4CD6944C5CC20B6D)
    bits = (bits ^ (bits >> 29)) * np.uint64(0xFC12C5B19D3259E9)
    return (bits ^ (bits >> 32)).view(np.int64)


def _windows(lines: bytes) -> Iterator[tuple[int, int]]:
    """Yields the spans of consecutive groups of whole lines."""
    start = 0
    while start < len(lines):
        line_feed = lines.find(b"\n", start + WINDOW_BYTES)
        end = len(lines) if line_feed < 0 else line_feed + 1
        yield start, end
        start = end


def _matching_lines(pattern: str, lines: bytes) -> Array:
    """Returns whether a pattern matches each line. One search finds a run of lines, which saves a call for each."""
    options = re2.Options()
    options.max_mem = _PATTERN_MEMORY_FACTOR * REGEXP_BYTES_MAX
    options.log_errors = False
    options.never_capture = True
    options.never_nl = True  # Only `\C` then matches a line feed.
    run_of_matching_lines = rf"(?m)^(?:(?:{pattern})$\C)+"
    compiled = re2.compile(run_of_matching_lines.encode(), options)
    re2.purge()
    run_edges: list[int] = []
    for start, end in until_deadline(_windows(lines)):
        for run in compiled.finditer(lines, start, end):
            run_edges += run.span()
    # A line is within a run if an odd number of edges precede its line feed.
    line_feeds = np.flatnonzero(np.frombuffer(lines, np.uint8) == ord("\n"))
    preceding_edges = np.searchsorted(np.array(run_edges, np.int64), line_feeds, "right")
    return np.asarray(preceding_edges % 2 == 1)


def _as_lines(terms: list[str]) -> bytes:
    return "\n".join([*terms, ""]).encode()


def _matching(text: str, terms: list[str]) -> Array:
    """Returns whether a regular expression matches each term."""
    query = compile_regexp("", text)
    lines = _as_lines(terms)
    multiline = []
    if lines.count(b"\n") > len(terms):  # Terms that contain a line feed are matched one by one.
        multiline = [position for position, term in enumerate(terms) if "\n" in term]
        lines = _as_lines(["" if "\n" in term else term for term in terms])
    matches = np.ones(len(terms), bool)
    for pattern in (query.pattern, *query.others):
        matches &= _matching_lines(pattern, lines)
    for position in until_deadline(multiline):
        matches[position] = query.matches(terms[position])
    return matches


def _are_listed(terms: list[Any], listed: list[Any]) -> Array:
    """Returns whether each term is in a list.

    Numbers use a binary search, because a client can choose numbers whose hashes collide, which makes a set quadratic.
    """
    if type(terms[0]) is str:
        strings = {value for value in listed if type(value) is str}
        return np.fromiter(map(strings.__contains__, terms), bool, len(terms))
    numbers = sorted(value for value in listed if isinstance(value, int | float))
    starts = np.fromiter(map(partial(bisect_left, numbers), terms), int)
    ends = np.fromiter(map(partial(bisect_right, numbers), terms), int)
    return starts < ends


def accepted(options: dict[str, Any], terms: list[Any]) -> Array:
    """Returns whether the options accept each of the terms."""
    mask = np.ones(len(terms), bool)
    if not terms:
        return mask
    if "partition" in options:
        number, count = options["partition"]
        hashes = _hash_strings(terms) if type(terms[0]) is str else _hash_numbers(terms)
        mask &= hashes % count == number
    if options["include"] is not None:
        mask &= _are_listed(terms, options["include"])
    if "include_pattern" in options:
        mask &= _matching(options["include_pattern"], terms)
    if options["exclude"] is not None:
        mask &= ~_are_listed(terms, options["exclude"])
    if "exclude_pattern" in options:
        mask &= ~_matching(options["exclude_pattern"], terms)
    return mask
