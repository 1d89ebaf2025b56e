"""Token filters that produce n-grams of characters or of words."""

import re
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import islice

from msgspec.structs import replace

from services.search.mapping.limits import PHRASE_WORDS_MAX
from services.search.mapping.tokenizers import Token, gram_spans
from services.search.options import Options

_FILLER = "filler"
"""The type of a token that stands for a removed word."""
_SCRIPTS = {
    "han": "\u2e80-\u2fd5\u3005\u3007\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufad9\U00020000-\U000323af",
    "hiragana": "\u3041-\u309f",
    "katakana": "\u30a1-\u30ff\u31f0-\u31ff\uff66-\uff9f",
    "hangul": "\u1100-\u11ff\u3131-\u318e\uac00-\ud7a3",
}
SCRIPT_TYPES = {
    "<IDEOGRAPHIC>": re.compile(f"[{_SCRIPTS['han']}]+"),
    "<HIRAGANA>": re.compile(f"[{_SCRIPTS['hiragana']}]+"),
    "<KATAKANA>": re.compile(f"[{_SCRIPTS['katakana']}]+"),
    "<HANGUL>": re.compile(f"[{_SCRIPTS['hangul']}]+"),
}
"""The token types of the standard tokenizer for East Asian scripts, with their characters."""


def grams(
    tokens: Iterable[Token], *, shortest: int, longest: int, is_edge: bool, preserves_original: bool
) -> Iterator[Token]:
    """Yields the n-grams of each term at its position. `preserves_original` adds a term that is no n-gram itself."""
    for token in tokens:
        term = token.term
        for start, end in gram_spans(len(term), shortest, longest, is_edge):
            # The constructor is faster than `replace`.
            yield Token(
                term[start:end], token.position, token.start, token.end, token.type, token.length, token.is_keyword
            )
        if preserves_original and not shortest <= len(term) <= longest:
            yield token


def _with_fillers(tokens: Iterable[Token], filler: str, count_max: int) -> Iterator[Token]:
    """Inserts a filler for each empty position, up to `count_max` in a row."""
    next_position = 0
    for token in tokens:
        if token.position > next_position:
            for _ in range(min(token.position - next_position, count_max)):
                yield Token(filler, 0, token.start, token.start, _FILLER)
        yield token
        next_position = token.position + 1


def _windows(tokens: Iterator[Token], size: int) -> Iterator[deque[Token]]:
    """Yields each token with up to `size - 1` following ones. A window is valid until the next one is requested."""
    window = deque(islice(tokens, size))
    while window:
        yield window
        window.popleft()
        if (following := next(tokens, None)) is not None:
            window.append(following)


class Shingles:
    """The `shingle` filter. Like Lucene's, it treats tokens at one position as consecutive."""

    def __init__(self, options: Options) -> None:
        self._shortest = options.integer("min_shingle_size", 2, lowest=2, highest=PHRASE_WORDS_MAX)
        self._longest = options.integer("max_shingle_size", 2, lowest=2, highest=PHRASE_WORDS_MAX)
        if self._longest < self._shortest:
            raise options.error("requires a [max_shingle_size] of at least [min_shingle_size]")
        self._has_unigrams = options.flag("output_unigrams", True)
        self._has_unigrams_if_short = options.flag("output_unigrams_if_no_shingles")
        self._separator = options.text("token_separator", " ")
        self._filler = options.text("filler_token", "_")

    def __call__(self, tokens: Iterable[Token]) -> Iterator[Token]:
        has_unigrams = self._has_unigrams
        position = 0
        filled = _with_fillers(tokens, self._filler, self._longest - 1)
        for number, window in enumerate(_windows(filled, self._longest)):
            if number == 0 and len(window) < self._shortest and self._has_unigrams_if_short:
                has_unigrams = True
            output = self._starting_at(window, position, has_unigrams)
            if output:
                yield from output
                position += 1

    def _starting_at(self, window: deque[Token], position: int, has_unigrams: bool) -> list[Token]:
        """Returns the unigram and the shingles that start with the first token of a window."""
        first = window[0]
        output = []
        if has_unigrams and first.type != _FILLER:
            output.append(replace(first, position=position))
        terms = []
        has_word = False
        for last in window:
            terms.append(last.term)
            if last.type != _FILLER:
                has_word = True
            size = len(terms)
            if has_word and size >= self._shortest:
                length = size if has_unigrams else size - self._shortest + 1
                output.append(Token(self._separator.join(terms), position, first.start, last.end, "shingle", length))
        return output


def fixed_shingles(tokens: Iterable[Token], *, size: int, is_padded: bool) -> Iterator[Token]:
    """Yields the shingles of `size` positions. With `is_padded`, each of the last tokens also starts one."""
    filled = _with_fillers(first_at_each_position(tokens), "", size - 1)
    for window in _windows(filled, size):
        first = window[0]
        missing = size - len(window)
        if first.type == _FILLER or (missing and not is_padded):
            continue
        term = " ".join([token.term for token in window]) + " " * missing
        yield Token(term, first.position, first.start, window[-1].end, "shingle")


def first_at_each_position(tokens: Iterable[Token]) -> Iterator[Token]:
    """Removes each token that has the position of the previous one."""
    position = -1
    for token in tokens:
        if token.position != position:
            yield token
        position = token.position


def _characters(token: Token) -> Iterator[Token]:
    """Yields a token for each character of a term. Their offsets stay within those of `token`."""
    start = token.start
    for character in token.term[:-1]:
        end = min(start + 1, token.end)
        yield Token(character, 0, min(start, end), end)
        start = end
    yield Token(token.term[-1], 0, min(start, token.end), token.end)


class CjkBigrams:
    """The `cjk_bigram` filter, which pairs adjacent East Asian characters."""

    def __init__(self, options: Options) -> None:
        ignored = options.texts("ignored_scripts")
        self._has_unigrams = options.flag("output_unigrams")
        members = "".join(characters for name, characters in _SCRIPTS.items() if name not in ignored)
        self._cjk_word = re.compile(f"[{members}]+" if members else "(?!)")

    def __call__(self, tokens: Iterable[Token]) -> Iterator[Token]:
        run: list[Token] = []  # The adjacent East Asian characters that have not been paired yet.
        input_position = -1
        output_position = -1
        for token in tokens:
            # Only word segmentation produces types such as `<ALPHANUM>`.
            is_cjk = token.type.startswith("<") and self._cjk_word.fullmatch(token.term) is not None
            if run and not (is_cjk and token.start == run[-1].end):
                paired = self._pair(run, output_position + 1)
                yield from paired
                output_position = paired[-1].position
                run = []
            if is_cjk:
                run += _characters(token)
            else:
                output_position += token.position - input_position
                yield replace(token, position=output_position)
            input_position = token.position
        yield from self._pair(run, output_position + 1)

    def _pair(self, run: list[Token], first_position: int) -> list[Token]:
        """Returns the bigrams and unigrams of adjacent characters. A lone character is always a unigram."""
        has_unigrams = self._has_unigrams or len(run) == 1
        bigram_length = 2 if has_unigrams else 1
        output = []
        for index, character in enumerate(run):
            position = first_position + index
            if has_unigrams:
                output.append(Token(character.term, position, character.start, character.end, "<SINGLE>"))
            if index + 1 < len(run):
                following = run[index + 1]
                term = character.term + following.term
                output.append(Token(term, position, character.start, following.end, "<DOUBLE>", bigram_length))
        return output
