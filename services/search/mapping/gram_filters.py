"""Token filters that produce n-grams of characters or of words."""

import re
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from services.search.mapping.tokenizers import Token, TokenFilter, gram_spans
from services.search.options import Options

SHINGLE_SIZE_MAX = 16
SEPARATOR_LENGTH_MAX = 64
_FILLER = "filler"
_SCRIPTS = {
    "han": "\u2e80-\u2fd5\u3005\u3007\u3400-\u4dbf\u4e00-\u9fff\uf900-\ufad9\U00020000-\U000323af",
    "hiragana": "\u3041-\u309f",
    "katakana": "\u30a1-\u30ff\u31f0-\u31ff\uff66-\uff9f",
    "hangul": "\u1100-\u11ff\u3131-\u318e\uac00-\ud7a3",
}
SCRIPT_TYPES = {
    "<IDEOGRAPHIC>" if name == "han" else f"<{name.upper()}>": re.compile(f"[{characters}]+")
    for name, characters in _SCRIPTS.items()
}
"""The token types of the standard tokenizer for East Asian scripts, with their characters."""


def grams(shortest: int, longest: int, edge: bool, preserve: bool, tokens: Iterable[Token]) -> Iterator[Token]:
    """Yields the n-grams of each term at its position. With `preserve`, it also yields a term that is no n-gram."""
    for token in tokens:
        term = token.term
        rest = token[1:]
        for start, end in gram_spans(len(term), shortest, longest, edge):
            yield Token(term[start:end], *rest)
        if preserve and not shortest <= len(term) <= longest:
            yield token


def _with_fillers(tokens: Iterable[Token], filler: str, count_max: int) -> Iterator[Token]:
    position = -1
    for token in tokens:
        for _ in range(min(token.position - position - 1, count_max)):
            yield Token(filler, 0, token.start, token.start, _FILLER)
        yield token
        position = token.position


def _windows(tokens: Iterator[Token], size: int) -> Iterator[list[Token]]:
    """Yields each token with up to `size - 1` following ones."""
    window = deque(islice(tokens, size))
    while window:
        yield list(window)
        window.popleft()
        window.extend(islice(tokens, 1))


def shingles(options: Options) -> TokenFilter:
    """Returns the `shingle` filter. Like Lucene's, it treats tokens at one position as consecutive."""
    shortest = options.integer("min_shingle_size", 2, 2, SHINGLE_SIZE_MAX)
    if (longest := options.integer("max_shingle_size", 2, 2, SHINGLE_SIZE_MAX)) < shortest:
        raise options.error("requires a [max_shingle_size] of at least [min_shingle_size]")
    has_unigrams = options.flag("output_unigrams", True)
    falls_back = options.flag("output_unigrams_if_no_shingles")
    separator = options.text("token_separator", " ")
    filler = options.text("filler_token", "_")
    if len(separator + filler) > SEPARATOR_LENGTH_MAX:
        raise options.error(f"has a separator and a filler of more than {SEPARATOR_LENGTH_MAX} characters")

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        position = 0
        unigrams = has_unigrams
        for number, window in enumerate(_windows(_with_fillers(tokens, filler, longest - 1), longest)):
            unigrams = unigrams or (falls_back and number == 0 and len(window) < shortest)
            first = window[0]
            own = [Token(first.term, position, *first[2:])] if unigrams and first.type != _FILLER else []
            for size in range(shortest, len(window) + 1):
                if any(each.type != _FILLER for each in window[:size]):
                    term = separator.join([each.term for each in window[:size]])
                    length = size if unigrams else size - shortest + 1
                    own.append(Token(term, position, first.start, window[size - 1].end, "shingle", length))
            yield from own
            position += bool(own)

    return apply


def fixed_shingles(size: int, is_padded: bool, tokens: Iterable[Token]) -> Iterator[Token]:
    """Yields the shingles of `size` positions. With `is_padded`, each of the last tokens also starts one."""
    for window in _windows(_with_fillers(_first_at_each_position(tokens), "", size - 1), size):
        if window[0].type != _FILLER and (is_padded or len(window) == size):
            term = " ".join([each.term for each in window] + [""] * (size - len(window)))
            yield Token(term, window[0].position, window[0].start, window[-1].end, "shingle")


def _first_at_each_position(tokens: Iterable[Token]) -> Iterator[Token]:
    position = -1
    for token in tokens:
        if token.position != position:
            yield token
        position = token.position


def cjk_bigrams(options: Options) -> TokenFilter:
    """Returns the `cjk_bigram` filter, which pairs adjacent East Asian characters."""
    ignored = options.texts("ignored_scripts")
    has_unigrams = options.flag("output_unigrams")
    characters = "".join(each for name, each in _SCRIPTS.items() if name not in ignored)
    is_cjk = re.compile(f"[{characters}]+" if characters else "(?!)").fullmatch

    def apply(tokens: Iterable[Token]) -> Iterator[Token]:
        run: list[tuple[str, int, int]] = []
        position = previous = -1
        for token in chain(tokens, [None]):
            joins = token is not None and token.type[0] == "<" and is_cjk(token.term)
            if run and not (token and joins and token.start == run[-1][2]):
                for at, (character, start, end) in enumerate(run):
                    if has_unigrams or len(run) == 1:
                        yield Token(character, position := position + 1, start, end, "<SINGLE>")
                    if at + 1 < len(run):
                        position += not has_unigrams
                        following, _, end = run[at + 1]  # noqa: PLW2901
                        yield Token(character + following, position, start, end, "<DOUBLE>", 1 + has_unigrams)
                run = []
            if token is None:
                return
            if joins:
                starts = [min(token.start + at, token.end) for at in range(len(token.term))]
                run += zip(token.term, starts, [*starts[1:], token.end], strict=True)
            else:
                yield token._replace(position=(position := position + token.position - previous))
            previous = token.position

    return apply
