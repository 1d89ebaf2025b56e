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

WINDOW_BYTES = 4096
"""The text that RE2 searches between two checks of the deadline. A large pattern takes up to 0.5 ms per byte."""


def _rotated(words: Array, bits: int) -> Array:
    return (words << bits) | (words >> (32 - bits))


def _hash_strings(terms: list[str]) -> Array:
    """Returns the 32-bit MurmurHash3 of each term, with which OpenSearch assigns it to a partition."""
    encoded = [term.encode() for term in terms]
    lengths = np.array([len(each) for each in encoded], np.int64)
    sizes = (lengths + 3) // 4
    words = np.frombuffer(b"".join([each + bytes(-len(each) % 4) for each in encoded]), "<u4")
    words = _rotated(words * np.uint32(0xCC9E2D51), 15) * np.uint32(0x1B873593)
    hashes: Array = np.full(len(terms), _STRING_SEED, np.uint32)
    starts = np.cumsum(sizes) - sizes
    active = np.flatnonzero(sizes)
    position = 0
    while len(active):
        mixed = hashes[active] ^ words[starts[active] + position]
        position += 1
        hashes[active] = np.where(lengths[active] >= 4 * position, _rotated(mixed, 13) * 5 + 0xE6546B64, mixed)
        active = active[sizes[active] > position]
    hashes ^= lengths.astype(np.uint32)
    hashes = (hashes ^ (hashes >> 16)) * np.uint32(0x85EBCA6B)
    hashes = (hashes ^ (hashes >> 13)) * np.uint32(0xC2B2AE35)
    hashes ^= hashes >> 16
    return hashes.view(np.int32).astype(np.int64)


def _hash_numbers(numbers: list[Any]) -> Array:
    """Returns Stafford's 64-bit mix 9 of each number, which OpenSearch uses for the same purpose."""
    values = np.array(numbers)
    bits = values.view(np.int64)
    if values.dtype.kind == "f":
        bits = bits ^ ((bits >> 63) & (2**63 - 1))
    bits = bits.view(np.uint64)
    bits = (bits ^ (bits >> 32)) * np.uint64(0x4CD6944C5CC20B6D)
    bits = (bits ^ (bits >> 29)) * np.uint64(0xFC12C5B19D3259E9)
    return (bits ^ (bits >> 32)).view(np.int64)


def _windows(lines: bytes) -> Iterator[tuple[int, int]]:
    """Yields the spans of consecutive groups of whole lines."""
    end = 0
    while (start := end) < len(lines):
        end = lines.find(b"\n", start + WINDOW_BYTES) + 1 or len(lines)
        yield start, end


def _matching_lines(pattern: str, lines: bytes) -> Array:
    """Returns whether a pattern matches each line. One search finds a run of lines, which saves a call for each."""
    options = re2.Options()
    options.max_mem = 4 * REGEXP_BYTES_MAX
    options.log_errors = False
    options.never_capture = options.never_nl = True  # Only `\C` then matches a line feed.
    compiled = re2.compile(rf"(?m)^(?:(?:{pattern})$\C)+".encode(), options)
    re2.purge()
    runs = (run for start, end in until_deadline(_windows(lines)) for run in compiled.finditer(lines, start, end))
    ends = np.flatnonzero(np.frombuffer(lines, np.uint8) == ord("\n"))
    edges = np.array([edge for run in runs for edge in run.span()], np.int64)
    matches: Array = np.searchsorted(edges, ends, "right") % 2 == 1
    return matches


def _matching(text: str, terms: list[str]) -> Array:
    """Returns whether a regular expression matches each term."""
    query = compile_regexp("", text)
    result = np.ones(len(terms), bool)
    lines = "\n".join([*terms, ""]).encode()
    multiline = [at for at, term in enumerate(terms) if "\n" in term] if lines.count(b"\n") > len(terms) else []
    if multiline:
        lines = "\n".join([*("" if "\n" in term else term for term in terms), ""]).encode()
    for pattern in (query.pattern, *query.others):
        result &= _matching_lines(pattern, lines)
    result[multiline] = [query.matches(terms[at]) for at in until_deadline(multiline)]
    return result


def _are_listed(terms: list[Any], listed: list[Any]) -> Array:
    """Returns whether each term is in a list. Numbers are sorted, because chosen ones can make a set quadratic."""
    if not terms:
        return np.zeros(0, bool)
    if type(terms[0]) is str:
        return np.fromiter(map({each for each in listed if type(each) is str}.__contains__, terms), bool, len(terms))
    numbers = sorted(each for each in listed if isinstance(each, int | float))
    starts, ends = (np.fromiter(map(partial(find, numbers), terms), int) for find in (bisect_left, bisect_right))
    return starts < ends


def accepted(options: dict[str, Any], terms: list[Any]) -> Array:
    """Returns whether the options accept each of the terms."""
    result = np.ones(len(terms), bool)
    if terms and "partition" in options:
        number, count = options["partition"]
        result &= (_hash_strings(terms) if type(terms[0]) is str else _hash_numbers(terms)) % count == number
    for key, wanted in (("include", True), ("exclude", False)):
        if options[key] is not None:
            result &= _are_listed(terms, options[key]) == wanted
        if f"{key}_pattern" in options:
            result &= _matching(options[f"{key}_pattern"], terms) == wanted
    return result
