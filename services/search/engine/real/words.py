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
"""A run is the text between two ASCII separators. Short runs repeat, so their words are cached."""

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


def _can_be_in_word(byte: int) -> bool:
    character = chr(byte)
    return not character.isascii() or character.isalnum() or character == "_" or byte in _SEPARATING_JOINERS


_SEPARATORS_TO_SPACES = bytes(byte if _can_be_in_word(byte) else ord(" ") for byte in range(256)).lower()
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
    words = []
    for run in runs.decode().split(" "):
        if run.isascii() and run.isalnum():
            words.append(run)
        elif len(run) <= CACHED_RUN_CHARACTERS_MAX:
            words.append(_cached(run))
        else:
            words.append(_tokenized(run))
    return " ".join(words)


def _blank_in_windows(pattern: re.Pattern[bytes], text: bytes) -> bytes:
    """Replaces each match of a joiner's pattern with a space. A window has one byte of context on each side."""
    padded = b" " + text + b" "
    parts = []
    for start in range(0, len(text), WINDOW_CHARACTERS):
        window = padded[start : start + WINDOW_CHARACTERS + 2]
        parts.append(pattern.sub(b" ", window)[1:-1])
    return b"".join(parts)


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
        is_last_window = start + length == len(text)
        if words and not is_last_window:
            # The last word may continue after the window, so the next window starts with it.
            last_word_start = window.rfind(words[-1])
            if last_word_start > 0:
                words.pop()
                length = last_word_start
        yield from words
        start += length
