"""Tokenizers, which split text into tokens with positions and character offsets."""

import re
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from itertools import groupby
from typing import TypeAlias

import msgspec
import tantivy

from services.search.engine.interface import WORD_PATTERN, lowercase
from services.search.engine.real.words import find_words
from services.search.errors import unsupported
from services.search.mapping.patterns import Pattern, Span
from services.search.mapping.unimplemented import unknown_component
from services.search.options import Options

TOKEN_LENGTH_DEFAULT = 255
"""OpenSearch's default of `max_token_length`. With this value, long words stay whole, as in the `standard` analyzer."""
WORD = "<ALPHANUM>"
"""The type of every token that word segmentation finds. Only `_analyze` distinguishes numbers and scripts."""
_ESCAPED = {r"\n": "\n", r"\t": "\t", r"\r": "\r", r"\f": "\f", r"\\": "\\"}
_ONE_LITERAL = re.compile(r"\\\W|[^\\.^$*+?()\[|]")
"""A regular expression that matches exactly one character, which is its last."""
_EMOJI = (
    r"\p{Regional_Indicator}{2}"  # A flag.
    r"|[#*0-9]\x{FE0F}?\x{20E3}"  # A keycap.
    r"|\p{Extended_Pictographic}(?:[\x{FE0F}\p{Emoji_Modifier}\x{E0020}-\x{E007F}]|\x{200D}\p{Extended_Pictographic})*"
)

# The grammar of URLs and email addresses. Every repetition is bounded, so a search takes linear time.
_LABEL = r"(?>[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?)"
_LABELS = rf"(?:{_LABEL}\.){{1,16}}"
_COMMON_DOMAINS = "com|org|net|edu|gov|mil|int|info|biz|name|app|dev|blog|cloud|online|site|social|tech|xyz|[a-z]{2}"
_PATH = r"(?>[a-z0-9&./:;=@_~-]{1,64}|%[0-9a-f]{2}){0,4096}+"
_QUERY = r"(?>[a-z0-9&./:;=@_~!$'()*+,?-]{1,64}|%[0-9a-f]{2}){0,4096}+"
_AFTER_HOST = rf"(?::\d{{1,5}})?(?:/{_PATH})?(?:\?{_QUERY})?(?:#{_QUERY})?"
_USER = r"[\w.%-]{1,64}+(?::[\w.%-]{1,64}+)?@"
_URL = rf"(?:https?|ftp)://(?:{_USER})?(?a:(?:{_LABELS})?{_LABEL}{_AFTER_HOST})"
_DOMAIN_URL = rf"{_LABELS}(?:{_COMMON_DOMAINS})(?!\w|\.[a-z])(?:\.|{_AFTER_HOST})"
_IP_URL = rf"\d{{1,3}}(?:\.\d{{1,3}}){{3}}(?=:\d|/){_AFTER_HOST}"
_ATOM = r"[a-z0-9!#$%&'*+/=?^_`{|}~-]{1,64}+"
_EMAIL = rf"{_ATOM}(?:\.{_ATOM}){{0,8}}@{_LABELS}[a-z]{{2,24}}+(?![a-z0-9])\.?"
_WORD_START = r"(?<![^\W\u3040-\u9fff])"
_ADDRESS = re.compile(
    rf"{_WORD_START}(?:{_URL}|(?a:(?P<email>{_EMAIL})|{_DOMAIN_URL}|{_IP_URL}|file://{_PATH}))", re.IGNORECASE
)
_ADDRESS_START = re.compile(rf"{_WORD_START}[!-~]")


class Token(msgspec.Struct, frozen=True, gc=False):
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
_CharacterTest: TypeAlias = Callable[[str], bool]
_CHARACTER_CLASSES: dict[str, _CharacterTest] = {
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
    offset = 0
    while candidate := starts.search(text, offset):
        match = pattern.match(text, candidate.start())
        if match is None:
            offset = candidate.end()
        else:
            yield match
            offset = match.end()


def _words_and_emoji(text: str, offset: int, stop: int) -> Iterator[tuple[str, int, str]]:
    """Yields the term, the start and the type of each word and emoji in `text[offset:stop]`."""
    for term in find_words(text[offset:stop], _native_with_emoji()):
        start = text.find(term, offset)
        yield term, start, WORD
        offset = start + len(term)


def _words_and_addresses(text: str) -> Iterator[tuple[str, int, str]]:
    """Yields the term, the start and the type of each word, emoji, URL and email address."""
    offset = 0
    for address in find_matches(_ADDRESS, _ADDRESS_START, text):
        yield from _words_and_emoji(text, offset, address.start())
        token_type = "<EMAIL>" if address["email"] else "<URL>"
        yield address[0], address.start(), token_type
        offset = address.end()
    yield from _words_and_emoji(text, offset, len(text))


def _uax_url_email(text: str) -> Iterator[Token]:
    for position, (term, start, token_type) in enumerate(_words_and_addresses(text)):
        yield Token(term, position, start, start + len(term), token_type)


def _runs(test: _CharacterTest, wanted: bool, text: str) -> Iterator[Token]:
    """Yields each run of characters for which `test` returns `wanted`."""
    start = 0
    position = 0
    for result, characters in groupby(text, test):
        term = "".join(characters)
        end = start + len(term)
        if result == wanted:
            yield Token(term, position, start, end)
            position += 1
        start = end


def _runs_of(is_in_token: _CharacterTest) -> Tokenizer:
    return partial(_runs, is_in_token, True)


def _split_at(is_separator: _CharacterTest) -> Tokenizer:
    return partial(_runs, is_separator, False)


def _any_of(tests: list[_CharacterTest]) -> _CharacterTest:
    def passes_any(character: str) -> bool:
        for test in tests:  # noqa: SIM110 - It runs for each character, and `any` takes three times as long.
            if test(character):
                return True
        return False

    return passes_any


def _keyword(text: str) -> list[Token]:
    return [Token(text, 0, 0, len(text))]


def _lowercase_letters(text: str) -> Iterator[Token]:
    return _runs(str.isalpha, True, lowercase(text))


def gram_spans(length: int, shortest: int, longest: int, is_edge: bool) -> Iterator[Span]:
    """Yields the start and end of each n-gram of a word. Edge n-grams all start at 0."""
    start_count = 1 if is_edge else length
    for start in range(start_count):
        last_end = min(start + longest, length)
        for end in range(start + shortest, last_end + 1):
            yield start, end


def gram_lengths(options: Options) -> tuple[int, int]:
    """Returns the options `min_gram` and `max_gram`."""
    shortest = options.integer("min_gram", 1, lowest=1)
    options.choice("side", ("front",), "front")
    longest = options.integer("max_gram", max(2, shortest), lowest=shortest)
    return shortest, longest


def _grams(options: Options, is_edge: bool) -> Tokenizer:
    shortest, longest = gram_lengths(options)
    names = set(options.texts("token_chars"))
    custom = frozenset(options.text("custom_token_chars", ""))
    classes = _CHARACTER_CLASSES | {"custom": lambda character: character in custom}
    if unknown := names - classes.keys():
        raise unsupported(f"the token_chars class [{min(unknown)}]")
    split_words: Tokenizer = _keyword
    if names:
        split_words = _runs_of(_any_of([test for name, test in classes.items() if name in names]))

    def tokenize(text: str) -> Iterator[Token]:
        position = 0
        for word in split_words(text):
            for start, end in gram_spans(len(word.term), shortest, longest, is_edge):
                yield Token(word.term[start:end], position, word.start + start, word.start + end)
                position += 1

    return tokenize


def _path_prefixes(delimiter: str, skip: int, path: str) -> Iterator[Span]:
    """Yields the span of each prefix of a path, without the first `skip` components."""
    ends = [end for end in range(1, len(path) + 1) if end == len(path) or path[end] == delimiter]
    if skip >= len(ends):
        return
    start = ends[skip - 1] if skip else 0
    for end in ends[skip:]:
        yield start, end


def _path_suffixes(delimiter: str, skip: int, path: str) -> Iterator[Span]:
    """Yields the span of each suffix of a path, without the last `skip` components."""
    starts = [start for start in range(len(path)) if start == 0 or path[start - 1] == delimiter]
    if skip >= len(starts):
        return
    end = starts[-skip] if skip else len(path)
    for start in starts[: len(starts) - skip]:
        yield start, end


def _path_hierarchy(options: Options, is_first_format: bool) -> Tokenizer:
    delimiter = options.text("delimiter", "/")
    replacement = options.text("replacement", delimiter)
    skip = options.integer("skip", 0)
    if len(replacement) != len(delimiter):
        raise options.error("requires a [replacement] of one character")
    find_spans = _path_suffixes if options.flag("reverse") else _path_prefixes
    options.get("buffer_size")

    def tokenize(text: str) -> Iterator[Token]:
        replaced = text.replace(delimiter, replacement)
        for number, (start, end) in enumerate(find_spans(delimiter, skip, text)):
            position = 0 if is_first_format else number
            yield Token(replaced[start:end], position, start, end)

    return tokenize


def _is_word_character(character: str) -> bool:
    return character.isascii() and (character.isalnum() or character == "_")


def _spans_between_matches(pattern: Pattern, text: str) -> Iterator[Span]:
    offset = 0
    for spans in pattern.find(text):
        start, end = spans[0]
        yield offset, start
        offset = end
    yield offset, len(text)


def _pattern(kind: str, options: Options) -> Tokenizer:
    source = options.text("pattern", r"\W+")
    flags = options.text("flags", "")
    default_group = 0 if kind == "simple_pattern" else -1
    group = options.integer("group", default_group, lowest=-1)
    matches_separators = group < 0
    if matches_separators and not flags:  # The most common patterns do not need RE2.
        if source == r"\W+":
            return _runs_of(_is_word_character)
        if _ONE_LITERAL.fullmatch(source):
            return _split_at(lambda character: character == source[-1])
    pattern = Pattern(source, flags)
    if group > pattern.groups:
        raise options.error(f"has no group {group} in its pattern")

    def tokenize(text: str) -> Iterator[Token]:
        if matches_separators:
            token_spans = _spans_between_matches(pattern, text)
        else:
            token_spans = (spans[group] for spans in pattern.find(text))
        position = 0
        for start, end in token_spans:
            if start < end:
                yield Token(text[start:end], position, start, end)
                position += 1

    return tokenize


def _char_group(options: Options) -> Tokenizer:
    names = set(options.texts("tokenize_on_chars"))
    tests = [test for name, test in _CHARACTER_CLASSES.items() if name in names]
    separators = {_ESCAPED.get(name, name) for name in names - _CHARACTER_CLASSES.keys()}
    if invalid := [separator for separator in separators if len(separator) != 1]:
        raise options.error(f"has the invalid entry [{min(invalid)}] in [tokenize_on_chars]")
    return _split_at(_any_of([separators.__contains__, *tests]))


def _chunked(tokenizer: Tokenizer, length: int, text: str) -> Iterator[Token]:
    """Splits the tokens that are longer than `length`."""
    position = 0
    for token in tokenizer(text):
        for offset in range(0, len(token.term), length):
            start = token.start + offset
            end = min(start + length, token.end)
            yield Token(token.term[offset : offset + length], position, start, end, token.type)
            position += 1


def _with_max_token_length(tokenizer: Tokenizer, options: Options) -> Tokenizer:
    length = options.integer("max_token_length", TOKEN_LENGTH_DEFAULT, lowest=1)
    if length == TOKEN_LENGTH_DEFAULT:
        return tokenizer
    return partial(_chunked, tokenizer, length)


def build_tokenizer(kind: str, options: Options, is_first_format: bool) -> Tokenizer:
    """Returns the tokenizer of the given type."""
    match kind:
        case "standard":
            return _with_max_token_length(standard_words, options)
        case "uax_url_email":
            return _with_max_token_length(_uax_url_email, options)
        case "whitespace":
            return _with_max_token_length(_split_at(str.isspace), options)
        case "char_group":
            return _with_max_token_length(_char_group(options), options)
        case "keyword":
            options.get("buffer_size")
            return _keyword
        case "letter":
            return _runs_of(str.isalpha)
        case "lowercase":
            return _lowercase_letters
        case "ngram" | "nGram":
            return _grams(options, is_edge=False)
        case "edge_ngram" | "edgeNGram":
            return _grams(options, is_edge=True)
        case "path_hierarchy" | "PathHierarchy":
            return _path_hierarchy(options, is_first_format)
        case "pattern" | "simple_pattern" | "simple_pattern_split":
            return _pattern(kind, options)
    raise unknown_component("tokenizer", kind)
