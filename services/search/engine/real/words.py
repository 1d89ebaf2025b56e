"""Finds the words of `WORD_PATTERN` without running that pattern on all text.

tantivy's regex tokenizer interprets the pattern, which costs more than all other indexing work together. The index
therefore uses the whitespace tokenizer, and `separate_words` lowercases the words and leaves only
whitespace between them.
"""

import re
from collections.abc import Iterator
from functools import lru_cache

import tantivy

from services.search.engine.interface import WORD_PATTERN, lowercase

WINDOW_CHARACTERS = 16_384
"""The most text that one call of the tokenizer receives, because it holds the GIL. A longer word is split."""
CACHED_RUNS_MAX = 16_384
CACHED_RUN_CHARACTERS_MAX = 24

_SEPARATING_JOINERS = {
    ord("."): re.compile(rb"\.(?<![a-z]\.(?=[a-z]))(?<![0-9]\.(?=[0-9]))"),
    ord("'"): re.compile(rb"'(?<![a-z]'(?=[a-z]))(?<![0-9]'(?=[0-9]))"),
    ord(":"): re.compile(rb":(?<![a-z]:(?=[a-z]))"),
    ord(","): re.compile(rb",(?<![0-9],(?=[0-9]))"),
    ord(";"): re.compile(rb";(?<![0-9];(?=[0-9]))"),
}
"""The ASCII characters that belong to a word only between two letters or two digits, and a pattern for their other
occurrences. Five patterns that start with a literal are several times faster than one that starts with a set.
"""
_SEPARATORS_TO_SPACES = bytes(
    code if code > 127 or chr(code).isalnum() or code == ord("_") or code in _SEPARATING_JOINERS else ord(" ")
    for code in range(256)
).lower()
"""A translation table that also lowercases ASCII letters."""
_TOKENIZER = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.regex(WORD_PATTERN)).build()


def separate_words(text: str) -> str:
    """Returns the lowercased words of `text`, separated by one or more spaces."""
    runs = text.encode().translate(_SEPARATORS_TO_SPACES)
    if text.isascii():
        for joiner, pattern in _SEPARATING_JOINERS.items():
            if joiner in runs:
                runs = pattern.sub(b" ", runs) if len(runs) <= WINDOW_CHARACTERS else _blank_in_windows(pattern, runs)
        return runs.decode()
    return " ".join(
        [
            run
            if run.isascii() and run.isalnum()
            else _cached(run)
            if len(run) <= CACHED_RUN_CHARACTERS_MAX
            else _tokenized(run)
            for run in runs.decode().split(" ")
        ]
    )


def _blank_in_windows(pattern: re.Pattern[bytes], text: bytes) -> bytes:
    """Replaces each match of a joiner's pattern with a space. A window has one byte of context on each side."""
    padded = b" " + text + b" "
    starts = range(0, len(text), WINDOW_CHARACTERS)
    return b"".join([pattern.sub(b" ", padded[start : start + WINDOW_CHARACTERS + 2])[1:-1] for start in starts])


def _tokenized(run: str) -> str:
    return " ".join(find_words(lowercase(run)))


_cached = lru_cache(CACHED_RUNS_MAX)(_tokenized)


def find_words(text: str, tokenizer: tantivy.TextAnalyzer = _TOKENIZER) -> Iterator[str]:
    """Yields the matches of a regex tokenizer, which by default is that of `WORD_PATTERN`."""
    start = 0
    while start < len(text):
        window = text[start : start + WINDOW_CHARACTERS]
        words = tokenizer.analyze(window)
        length = len(window)
        # The last word may continue after the window, so the next window starts with it.
        if start + length < len(text) and words and (last := window.rfind(words[-1])) > 0:
            words.pop()
            length = last
        yield from words
        start += length
