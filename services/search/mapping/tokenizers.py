"""Tokenizers, which split text into tokens with positions and character offsets."""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from itertools import chain, count, groupby
from typing import NamedTuple, TypeAlias

import tantivy

from services.search.engine.interface import WORD_PATTERN, lowercase
from services.search.engine.real.words import find_words
from services.search.errors import unsupported
from services.search.mapping.patterns import Pattern, Span
from services.search.mapping.unimplemented import unknown_component
from services.search.options import Options

GRAM_LENGTH_MAX = 255
TOKEN_LENGTH_DEFAULT = 255
"""OpenSearch's default of `max_token_length`. With this value, long words stay whole, as in the `standard` analyzer."""
WORD = "<ALPHANUM>"
"""The type of every token that word segmentation finds. Only `_analyze` distinguishes numbers and scripts."""
_ESCAPED = {r"\n": "\n", r"\t": "\t", r"\r": "\r", r"\f": "\f", r"\\": "\\"}
_EMOJI = (
    r"\p{Regional_Indicator}{2}|[#*0-9]\x{FE0F}?\x{20E3}"
    r"|\p{Extended_Pictographic}(?:[\x{FE0F}\p{Emoji_Modifier}\x{E0020}-\x{E007F}]|\x{200D}\p{Extended_Pictographic})*"
)
_LABEL = r"(?>[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?)"
_LABELS = rf"(?:{_LABEL}\.){{1,16}}"
_COMMON_DOMAINS = "com|org|net|edu|gov|mil|int|info|biz|name|app|dev|blog|cloud|online|site|social|tech|xyz|[a-z]{2}"
_PATH = r"(?>[a-z0-9&./:;=@_~-]{1,64}|%[0-9a-f]{2}){0,4096}+"
_QUERY = r"(?>[a-z0-9&./:;=@_~!$'()*+,?-]{1,64}|%[0-9a-f]{2}){0,4096}+"
_URL_REST = rf"(?::\d{{1,5}})?(?:/{_PATH})?(?:\?{_QUERY})?(?:#{_QUERY})?"
_ATOM = r"[a-z0-9!#$%&'*+/=?^_`{|}~-]{1,64}+"
_ADDRESS = re.compile(
    rf"(?<![^\W\u3040-\u9fff])(?:(?P<url>(?:https?|ftp)://(?:[\w.%-]{{1,64}}+(?::[\w.%-]{{1,64}}+)?@)?"
    rf"(?a:(?:{_LABELS})?{_LABEL}{_URL_REST}))"
    rf"|(?a:(?P<email>{_ATOM}(?:\.{_ATOM}){{0,8}}@{_LABELS}[a-z]{{2,24}}+(?![a-z0-9])\.?)"
    rf"|{_LABELS}(?:{_COMMON_DOMAINS})(?!\w|\.[a-z])(?:\.|{_URL_REST})"
    rf"|\d{{1,3}}(?:\.\d{{1,3}}){{3}}(?=:\d|/){_URL_REST}|file://{_PATH}))",
    re.IGNORECASE,
)
"""A URL or an email address. Every repetition is bounded, so a search takes linear time."""
_ADDRESS_START = re.compile(r"(?<![^\W\u3040-\u9fff])[!-~]")


class Token(NamedTuple):
    """A term with its position and its character offsets in the text."""

    term: str
    position: int
    start: int
    end: int
    type: str = "word"
    length: int = 1
    """The number of positions that the token spans."""
    is_keyword: bool = False
    """Whether stemmers leave the term unchanged."""


Tokenizer: TypeAlias = Callable[[str], Iterable[Token]]
TokenFilter: TypeAlias = Callable[[Iterable[Token]], Iterable[Token]]
_CHARACTER_CLASSES: dict[str, Callable[[str], bool]] = {
    "letter": str.isalpha,
    "digit": str.isdigit,
    "whitespace": str.isspace,
    "punctuation": lambda character: character in "!\"#%&'()*,-./:;?@[\\]_{}",
    "symbol": lambda character: character in "$+<=>^`|~",
}


@cache
def _native_with_emoji() -> tantivy.TextAnalyzer:
    return tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.regex(f"{_EMOJI}|{WORD_PATTERN}")).build()


def standard_words(text: str) -> Iterator[Token]:
    """Splits a text like the `standard` tokenizer."""
    end = 0
    for position, term in enumerate(find_words(text)):
        start = text.find(term, end)
        end = start + len(term)
        yield Token(term, position, start, end, WORD)


def find_matches(pattern: re.Pattern[str], starts: re.Pattern[str], text: str) -> Iterator[re.Match[str]]:
    """Yields the matches of `pattern`, which begin at matches of `starts`. `finditer` holds the GIL for too long."""
    end = 0
    while start := starts.search(text, end):
        if match := pattern.match(text, start.start()):
            yield match
        end = (match or start).end()


def _urls_and_emails(text: str) -> Iterator[Token]:
    positions = count()
    end = 0
    for address in chain(find_matches(_ADDRESS, _ADDRESS_START, text), [None]):
        for term in find_words(text[end : address.start() if address else len(text)], _native_with_emoji()):
            start = text.find(term, end)
            yield Token(term, next(positions), start, end := start + len(term), WORD)
        if address:
            end = address.end()
            yield Token(address[0], next(positions), address.start(), end, "<EMAIL>" if address["email"] else "<URL>")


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
    classes = _CHARACTER_CLASSES | {"custom": options.text("custom_token_chars", "").__contains__}
    if unknown := set(names) - classes.keys():
        raise unsupported(f"the token_chars class [{min(unknown)}]")

    def tokenize(text: str) -> Iterator[Token]:
        position = 0
        for word in _runs(lambda c: not names or any(classes[name](c) for name in names), text):
            for start, end in gram_spans(len(word.term), shortest, longest, edge):
                yield Token(word.term[start:end], position, word.start + start, word.start + end)
                position += 1

    return tokenize


def _path_hierarchy(options: Options, step: int) -> Tokenizer:
    delimiter = options.text("delimiter", "/")
    replacement = options.text("replacement", delimiter)
    skip = options.integer("skip", 0)
    if len(replacement) != len(delimiter):
        raise options.error("requires a [replacement] of one character")
    is_reversed = options.flag("reverse")
    options.get("buffer_size")

    def tokenize(text: str) -> Iterator[Token]:
        replaced = text.replace(delimiter, replacement)
        if is_reversed:
            starts = [at for at in range(len(text)) if at == 0 or text[at - 1] == delimiter]
            end = starts[-skip] if 0 < skip <= len(starts) else len(text)
            return (
                Token(replaced[at:end], n * step, at, end) for n, at in enumerate(starts[: max(0, len(starts) - skip)])
            )
        ends = [at for at in range(1, len(text) + 1) if at == len(text) or text[at] == delimiter]
        start = ends[skip - 1] if 0 < skip <= len(ends) else 0
        return (Token(replaced[start:at], n * step, start, at) for n, at in enumerate(ends[skip:]))

    return tokenize


def _pattern(kind: str, options: Options) -> Tokenizer:
    source = options.text("pattern", r"\W+")
    flags = options.text("flags", "")
    group = options.integer("group", 0 if kind == "simple_pattern" else -1, -1)
    if group < 0 and not flags:
        if source == r"\W+":
            return partial(_runs, lambda c: c.isascii() and (c.isalnum() or c == "_"))
        if re.fullmatch(r"\\\W|[^\\.^$*+?()\[|]", source):
            return partial(_runs, lambda character: character != source[-1])
    if group > (pattern := Pattern(source, flags)).groups:
        raise options.error(f"has no group {group} in its pattern")

    def spans(text: str) -> Iterator[Span]:
        if group >= 0:
            yield from (each[group] for each in pattern.find(text))
            return
        at = 0
        for (start, end), *_ in pattern.find(text):
            yield at, start
            at = end
        yield at, len(text)

    return lambda text: (
        Token(text[start:end], position, start, end)
        for position, (start, end) in enumerate(span for span in spans(text) if span[0] < span[1])
    )


def _char_group(options: Options) -> Tokenizer:
    names = set(options.texts("tokenize_on_chars"))
    classes = [_CHARACTER_CLASSES[name] for name in names & _CHARACTER_CLASSES.keys()]
    characters = {_ESCAPED.get(name, name) for name in names - _CHARACTER_CLASSES.keys()}
    if invalid := [each for each in characters if len(each) != 1]:
        raise options.error(f"has the invalid entry [{min(invalid)}] in [tokenize_on_chars]")
    return partial(_runs, lambda c: c not in characters and not any(accepts(c) for accepts in classes))


def chunked(tokenizer: Tokenizer, length: int, text: str) -> Iterator[Token]:
    """Splits the tokens that are longer than `length`."""
    chunks = ((token, at) for token in tokenizer(text) for at in range(0, len(token.term), length))
    for position, (token, at) in enumerate(chunks):
        start = token.start + at
        yield Token(token.term[at : at + length], position, start, min(start + length, token.end), token.type)


def build_tokenizer(kind: str, options: Options, is_first_format: bool) -> Tokenizer:
    """Returns the tokenizer of the given type."""
    tokenizer: Tokenizer
    match kind:
        case "standard":
            tokenizer = standard_words
        case "uax_url_email":
            tokenizer = _urls_and_emails
        case "whitespace":
            tokenizer = partial(_runs, lambda character: not character.isspace())
        case "char_group":
            tokenizer = _char_group(options)
        case "keyword":
            options.get("buffer_size")
            return lambda text: [Token(text, 0, 0, len(text))]
        case "letter":
            return partial(_runs, str.isalpha)
        case "lowercase":
            return lambda text: _runs(str.isalpha, lowercase(text))
        case "ngram" | "edge_ngram" | "nGram" | "edgeNGram":
            return _grams(options, kind.startswith("edge"))
        case "path_hierarchy" | "PathHierarchy":
            return _path_hierarchy(options, 0 if is_first_format else 1)
        case "pattern" | "simple_pattern" | "simple_pattern_split":
            return _pattern(kind, options)
        case _:
            raise unknown_component("tokenizer", kind)
    length = options.integer("max_token_length", TOKEN_LENGTH_DEFAULT, 1)
    return tokenizer if length == TOKEN_LENGTH_DEFAULT else partial(chunked, tokenizer, length)
