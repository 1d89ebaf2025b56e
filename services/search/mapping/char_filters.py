"""Character filters, which change a text before it is tokenized."""

import html
import re
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from typing import TypeAlias

import msgspec

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping import patterns
from services.search.mapping.analyzer_output import count_output
from services.search.mapping.limits import ITEM_SIZE
from services.search.mapping.tokenizers import Token, Tokenizer, find_matches
from services.search.options import Options, trim

Edit: TypeAlias = tuple[int, int, Iterable[str]]
"""The start and end of a part of a text, and the strings that replace it."""
CharFilter: TypeAlias = Callable[[str], Iterable[Edit]]
"""A function that returns the edits of a text, in order and without overlap."""

GROWTH_MAX = 32
"""The factor by which replacements can lengthen a text."""
_MARKUP = re.compile(
    r"(?P<inline></?(?:a|abbr|b|cite|code|em|font|i|s|small|span|strong|sub|sup|u)\b[^<>]*+>|<!--(?s:.*?-->|.*))"
    r"|<(?:script|style)\b(?s:.*?(?=</script|</style)|.*)"
    r"|<[a-z/!?][^<>]*+>"
    r"|(?P<entity>&#?\w{1,32};)",
    re.IGNORECASE,
)
"""An inline tag or a comment, a script or a style with its content, any other tag, or an entity."""
_MARKUP_START = re.compile("[<&]")
_TAG_NAME = re.compile(r"</?(\w+)")
_ESCAPE = re.compile(r"\\(?:u(?P<code>[0-9a-fA-F]{4})|(?P<character>.))", re.DOTALL)
_CONTROLS = {"n": "\n", "t": "\t", "r": "\r", "b": "\b", "f": "\f"}


class EditedText(msgspec.Struct, frozen=True, gc=False):
    """The result of a character filter. It consists of segments, within each of which all characters moved equally."""

    text: str
    segment_starts: list[int]
    """The offset in `text` of each segment after the first."""
    shifts: list[int]
    """The original offset of a character minus its offset in `text`, for each segment."""
    original_ends: list[int]
    """The highest original offset of each segment."""

    def original_offset(self, offset: int) -> int:
        """Converts an offset in `text` to an offset in the filter's input."""
        segment = bisect_right(self.segment_starts, offset)
        shifted = offset + self.shifts[segment]
        return max(0, min(shifted, self.original_ends[segment]))


def apply_edits(text: str, edits: Iterable[Edit], length_max: int) -> EditedText:
    """Applies edits to a text. Raises SearchError if a replacement ends beyond `length_max`."""
    parts = []
    segment_starts = []
    shifts = [0]
    original_ends = []
    read = 0
    written = 0
    for start, end, replacement in edits:
        parts.append(text[read:start])
        written += start - read
        for part in replacement:
            written += len(part)
            if written > length_max:
                raise SearchError(ILLEGAL_ARGUMENT, "the analyzer produces too many characters for one value")
            if part:  # The limit does not bound the number of empty parts.
                parts.append(part)
        read = end
        if read - written != shifts[-1]:
            segment_starts.append(written)
            shifts.append(read - written)
            original_ends.append(end - 1)
    parts.append(text[read:])
    original_ends.append(len(text))
    return EditedText("".join(parts), segment_starts, shifts, original_ends)


def grown_length_max(text: str) -> int:
    """Returns the limit on the length of a text after replacements. The longest replacement fits into any text."""
    return GROWTH_MAX * len(text) + patterns.LENGTH_MAX


def filter_text(filters: Iterable[CharFilter], text: str) -> Iterator[EditedText]:
    """Applies each filter to the result of the previous one, and yields the results."""
    length_max = grown_length_max(text)
    for char_filter in filters:
        edited = apply_edits(text, char_filter(text), length_max)
        text = edited.text
        count_output(len(text))
        yield edited


def tokenize_filtered(filters: list[CharFilter], tokenizer: Tokenizer, text: str) -> Iterable[Token]:
    """Applies at least one filter, and tokenizes the result. The offsets refer to the original text."""
    results = list(filter_text(filters, text))
    tokens = tokenizer(results[-1].text)
    for edited in reversed(results):
        if edited.segment_starts:  # Otherwise no character has moved.
            tokens = _with_original_offsets(tokens, edited)
    return tokens


def _with_original_offsets(tokens: Iterable[Token], edited: EditedText) -> Iterator[Token]:
    for token in tokens:
        start = edited.original_offset(token.start)
        end = edited.original_offset(token.end)
        yield Token(token.term, token.position, start, end, token.type)


def _escaped_character(escape: re.Match[str]) -> str:
    if escape["code"]:
        return chr(int(escape["code"], 16))
    return _CONTROLS.get(escape["character"], escape["character"])


def unescape(text: str) -> str:
    """Replaces the backslash escapes in one side of a rule."""
    text = _ESCAPE.sub(_escaped_character, text)
    # Two escapes can be the surrogates of one character.
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def parse_rules(options: Options, key: str) -> Iterator[tuple[str, str]]:
    """Yields the two sides of each rule of the form `LEFT => RIGHT`."""
    for rule in options.texts(key):
        if not rule.strip():
            continue
        left, _, right = rule.rpartition("=>")
        if not trim(left):
            raise options.error(f"has the invalid rule [{rule}]")
        yield trim(left), trim(right)


def _html_strip(escaped_tags: frozenset[str], text: str) -> Iterator[Edit]:
    for markup in find_matches(_MARKUP, _MARKUP_START, text):
        if escaped_tags:
            tag = _TAG_NAME.match(markup[0])
            if tag and tag[1].lower() in escaped_tags:
                continue
        if markup["entity"]:
            replacement = html.unescape(markup[0])
        elif markup["inline"]:
            replacement = ""
        else:
            replacement = "\n"
        yield markup.start(), markup.end(), [replacement]


def _character_class(characters: Collection[str]) -> re.Pattern[str]:
    """Returns a pattern that matches at least the given characters."""
    if not characters:
        return re.compile("(?!)")
    narrow = [character for character in characters if character <= "\uffff"]
    members = re.escape("".join(narrow))
    if len(narrow) < len(characters):
        # `re` compares a character with each member above U+FFFF in turn, so one range stands for all of those.
        members += "\U00010000-\U0010ffff"
    return re.compile(f"[{members}]")


def _mapping(options: Options) -> CharFilter:
    if "mappings" not in options.unread:
        raise options.error("requires [mappings]")
    rules = {unescape(left): unescape(right) for left, right in parse_rules(options, "mappings")}
    # For each first character, the lengths of the keys in descending order, because the longest key applies.
    key_lengths: dict[str, list[int]] = {}
    for first, length in sorted({(key[0], len(key)) for key in rules}, reverse=True):
        key_lengths.setdefault(first, []).append(length)
    first_characters = _character_class(key_lengths)

    def find_edits(text: str) -> Iterator[Edit]:
        offset = 0
        while match := first_characters.search(text, offset):
            start, offset = match.span()
            lengths = key_lengths.get(match[0], ())
            count_output(ITEM_SIZE * len(lengths))  # Each length produces a candidate, even if no rule has it.
            for length in lengths:
                key = text[start : start + length]
                if key in rules:
                    offset = start + len(key)
                    yield start, offset, [rules[key]]
                    break

    return find_edits


def pattern_edits(options: Options) -> CharFilter:
    """Returns the edits of the options `pattern`, `flags` and `replacement`."""
    pattern = patterns.Pattern(options.text("pattern"), options.text("flags", ""))
    replace = pattern.replacer(options.text("replacement", ""))

    def find_edits(text: str) -> Iterator[Edit]:
        for spans in pattern.find(text):
            start, end = spans[0]
            yield start, end, replace(text, spans)

    return find_edits


def build_char_filter(kind: str, options: Options) -> CharFilter:
    """Returns the character filter of the given type."""
    match kind:
        case "html_strip":
            escaped_tags = frozenset(tag.lower() for tag in options.texts("escaped_tags"))
            return partial(_html_strip, escaped_tags)
        case "mapping":
            return _mapping(options)
        case "pattern_replace":
            return pattern_edits(options)
    raise unsupported(f"the character filter [{kind}]")
