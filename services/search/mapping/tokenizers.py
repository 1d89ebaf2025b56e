"""Tokenizers, which split text into tokens with positions and character offsets."""

import html
import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from itertools import groupby
from typing import NamedTuple, TypeAlias

import tantivy

from services.search.engine.interface import WORD_PATTERN
from services.search.errors import unsupported
from services.search.options import Options

GRAM_LENGTH_MAX = 255
_MARKUP = re.compile(
    r"(?P<inline></?(?:a|abbr|b|cite|code|em|font|i|s|small|span|strong|sub|sup|u)\b[^<>]*>"
    r"|<!--[^-]*(?:-(?!->)[^-]*)*(?:-->)?)"
    r"|<(?:script|style)\b[^<]*(?:<(?!/script|/style)[^<]*)*"
    r"|<[a-z/!?][^<>]*>|(?P<entity>&#?\w{1,32};)",
    re.IGNORECASE,
)


class Token(NamedTuple):
    """A term with its position and its character offsets in the text."""

    term: str
    position: int
    start: int
    end: int


Tokenizer: TypeAlias = Callable[[str], Iterable[Token]]
_CHARACTER_CLASSES: dict[str, Callable[[str], bool]] = {
    "letter": str.isalpha,
    "digit": str.isdigit,
    "whitespace": str.isspace,
    "punctuation": lambda character: character in "!\"#%&'()*,-./:;?@[\\]_{}",
    "symbol": lambda character: character in "$+<=>^`|~",
}


@cache
def native_standard() -> tantivy.TextAnalyzer:
    """Returns the tokenizer that the index applies to unanalyzed text, so that queries get identical terms."""
    return tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.regex(WORD_PATTERN)).build()


def _standard(text: str) -> Iterator[Token]:
    end = 0
    for position, term in enumerate(native_standard().analyze(text)):
        start = text.find(term, end)
        end = start + len(term)
        yield Token(term, position, start, end)


def strip_html(tokenizer: Tokenizer, text: str) -> Iterator[Token]:
    """Tokenizes the visible text of HTML. The offsets refer to the HTML."""
    # The characters from `offsets[n]` on were `shifts[n + 1]` places further right in the HTML.
    offsets, shifts = list[int](), [0]

    def visible(markup: re.Match[str]) -> str:
        replacement = html.unescape(markup[0]) if markup["entity"] else "" if markup["inline"] else "\n"
        shifts.append(shifts[-1] + len(markup[0]) - len(replacement))
        offsets.append(markup.end() - shifts[-1])
        return replacement

    for term, position, start, end in tokenizer(_MARKUP.sub(visible, text)):
        yield Token(term, position, *(at + shifts[bisect_right(offsets, at)] for at in (start, end)))


def _runs(accept: Callable[[str], bool], text: str) -> Iterator[Token]:
    start = position = 0
    for accepted, characters in groupby(text, accept):
        term = "".join(characters)
        if accepted:
            yield Token(term, position, start, start + len(term))
            position += 1
        start += len(term)


def gram_spans(length: int, shortest: int, longest: int, edge: bool) -> Iterator[tuple[int, int]]:
    """Yields the start and end of each n-gram of a word. Edge n-grams all start at 0."""
    for start in range(1 if edge else length):
        for end in range(start + shortest, min(start + longest, length) + 1):
            yield start, end


def gram_lengths(options: Options) -> tuple[int, int]:
    """Returns the options `min_gram` and `max_gram`."""
    shortest = options.integer("min_gram", 1, 1, GRAM_LENGTH_MAX)
    options.choice("side", ("front",), "front")
    return shortest, options.integer("max_gram", max(2, shortest), shortest, GRAM_LENGTH_MAX)


def _grams(options: Options, edge: bool) -> Tokenizer:
    shortest, longest = gram_lengths(options)
    names = options.texts("token_chars")
    if unknown := set(names) - _CHARACTER_CLASSES.keys():
        raise unsupported(f"the token_chars class [{min(unknown)}]")

    def tokenize(text: str) -> Iterator[Token]:
        position = 0
        for word in _runs(lambda c: not names or any(_CHARACTER_CLASSES[name](c) for name in names), text):
            for start, end in gram_spans(len(word.term), shortest, longest, edge):
                yield Token(word.term[start:end], position, word.start + start, word.start + end)
                position += 1

    return tokenize


def _path_hierarchy(delimiter: str, text: str) -> Iterator[Token]:
    for end in range(1, len(text) + 1):
        if end == len(text) or text[end] == delimiter:
            yield Token(text[:end], 0, 0, end)


def build_tokenizer(kind: str, options: Options) -> Tokenizer:
    """Returns the tokenizer of the given type."""
    match kind:
        case "standard":
            return _standard
        case "keyword":
            return lambda text: [Token(text, 0, 0, len(text))]
        case "whitespace":
            return partial(_runs, lambda character: not character.isspace())
        case "letter":
            return partial(_runs, str.isalpha)
        case "ngram" | "edge_ngram":
            return _grams(options, kind == "edge_ngram")
        case "path_hierarchy":
            return partial(_path_hierarchy, options.text("delimiter", "/"))
        case "pattern" | "simple_pattern_split":
            # Only single characters are accepted, because a user's regular expression can take exponential time.
            pattern = options.text("pattern", r"\W+")
            if pattern == r"\W+":
                return partial(_runs, lambda c: c.isascii() and (c.isalnum() or c == "_"))
            if re.fullmatch(r"\\\W|[^\\.^$*+?()\[|]", pattern):
                return partial(_runs, lambda character: character != pattern[-1])
            raise unsupported(f"the tokenizer pattern [{pattern}], which is not a single character,")
    raise unsupported(f"the tokenizer [{kind}]")
