"""Character filters, which change a text before it is tokenized."""

import html
import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from typing import TypeAlias

from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.mapping.analysis_work import charge_analysis
from services.search.mapping.patterns import Pattern
from services.search.mapping.tokenizers import Token, Tokenizer, find_matches
from services.search.options import Options, trim

Edit: TypeAlias = tuple[int, int, Iterable[str]]
"""The start and end of a part of a text, and the strings that replace it."""
CharFilter: TypeAlias = Callable[[str], Iterable[Edit]]
"""A function that returns the edits of a text, in order and without overlap."""

GROWTH_MAX = 32
GROWTH_CHARACTERS_MIN = 4096
"""A filtered text can have this many times the characters of the value, plus this many characters."""
MAPPING_KEY_LENGTH_MAX = 256
STEP_WORK = 8
"""The work of looking up one key of a mapping, or of appending one part of a replacement."""
_CHARGED_PARTS = 128
_MARKUP = re.compile(
    r"(?P<inline></?(?:a|abbr|b|cite|code|em|font|i|s|small|span|strong|sub|sup|u)\b[^<>]*+>"
    r"|<!--(?s:.*?-->|.*))"
    r"|<(?:script|style)\b(?s:.*?(?=</script|</style)|.*)"
    r"|<[a-z/!?][^<>]*+>|(?P<entity>&#?\w{1,32};)",
    re.IGNORECASE,
)
_MARKUP_START = re.compile("[<&]")
_TAG_NAME = re.compile(r"</?(\w+)")
_ESCAPE = re.compile(r"\\(?:u([0-9a-fA-F]{4})|(.))", re.DOTALL)
_CONTROLS = dict(zip("ntrbf", "\n\t\r\b\f", strict=True))


def apply_edits(text: str, edits: Iterable[Edit], length_max: int) -> tuple[str, Callable[[int], int]]:
    """Returns the edited text, and a function that converts an offset in it to an offset in `text`."""
    # The characters from `offsets[n]` on were `shifts[n + 1]` places further right in `text`.
    parts = list[str]()
    offsets = list[int]()
    shifts = [0]
    limits = list[int]()
    at = length = charged = 0
    for start, end, replacement in edits:
        parts.append(text[at:start])
        length += start - at
        for part in replacement:
            parts.append(part)
            if len(parts) - charged > _CHARGED_PARTS:
                charge_analysis(STEP_WORK * (len(parts) - charged))
                charged = len(parts)
            if (length := length + len(part)) > length_max:
                raise SearchError(ILLEGAL_ARGUMENT, "the analyzer produces too many characters for one value")
        if (at := end) - length != shifts[-1]:
            offsets.append(length)
            shifts.append(end - length)
            limits.append(end - 1)
    limits.append(len(text))
    charge_analysis(STEP_WORK * (len(parts) - charged))

    def original(offset: int) -> int:
        edit = bisect_right(offsets, offset)
        return max(0, min(offset + shifts[edit], limits[edit]))

    return "".join(parts) + text[at:], original


def grown_length_max(text: str) -> int:
    """Returns the limit on the length of a text after replacements."""
    return GROWTH_MAX * len(text) + GROWTH_CHARACTERS_MIN


def filter_text(filters: Iterable[CharFilter], text: str) -> tuple[str, list[Callable[[int], int]]]:
    """Returns the filtered text, and the functions that convert its offsets back when they are applied in order."""
    corrections = list[Callable[[int], int]]()
    length_max = grown_length_max(text)
    for each in filters:
        charge_analysis(len(text))
        text, correction = apply_edits(text, each(text), length_max)
        corrections.insert(0, correction)
    return text, corrections


def tokenize_filtered(filters: list[CharFilter], tokenizer: Tokenizer, text: str) -> Iterator[Token]:
    """Tokenizes the filtered text. The offsets refer to the original text."""
    text, corrections = filter_text(filters, text)
    for token in tokenizer(text):
        start = token.start
        end = token.end
        for correction in corrections:
            start = correction(start)
            end = correction(end)
        yield Token(token.term, token.position, start, end, token.type)


def unescape(text: str) -> str:
    """Replaces the backslash escapes in one side of a rule."""
    text = _ESCAPE.sub(lambda match: chr(int(match[1], 16)) if match[1] else _CONTROLS.get(match[2], match[2]), text)
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def parse_rules(options: Options, key: str) -> Iterator[tuple[str, str]]:
    """Yields the two sides of each rule of the form `LEFT => RIGHT`."""
    for rule in options.texts(key):
        left, arrow, right = rule.rpartition("=>")
        if rule.strip() and not (arrow and trim(left)):
            raise options.error(f"has the invalid rule [{rule}]")
        if arrow:
            yield trim(left), trim(right)


def _html_strip(kept: frozenset[str], text: str) -> Iterator[Edit]:
    for markup in find_matches(_MARKUP, _MARKUP_START, text):
        if not (kept and (tag := _TAG_NAME.match(markup[0])) and tag[1].lower() in kept):
            yield *markup.span(), [html.unescape(markup[0]) if markup["entity"] else "" if markup["inline"] else "\n"]


def _mapping(options: Options) -> CharFilter:
    if "mappings" not in options.unread:
        raise options.error("requires [mappings]")
    rules = {unescape(left): unescape(right) for left, right in parse_rules(options, "mappings")}
    lengths: dict[str, list[int]] = {}
    for first, length in sorted({(key[0], len(key)) for key in rules}, reverse=True):
        if length > MAPPING_KEY_LENGTH_MAX:
            raise unsupported(f"a mapping of more than {MAPPING_KEY_LENGTH_MAX} characters")
        lengths.setdefault(first, []).append(length)
    # `re` compares a character with each member above U+FFFF in turn, so one range stands for all of those.
    narrow = "".join(each for each in lengths if each <= "\uffff")
    wide = "\U00010000-\U0010ffff" * (len(narrow) < len(lengths))
    starts = re.compile(f"[{re.escape(narrow)}{wide}]" if rules else "(?!)")

    def edits(text: str) -> Iterator[Edit]:
        at = 0
        while match := starts.search(text, at):
            start, at = match.span()
            charge_analysis(STEP_WORK * (2 + len(own := lengths.get(match[0], ()))))
            candidates = (text[start : start + length] for length in own)
            if key := next(filter(rules.__contains__, candidates), ""):
                at = start + len(key)
                yield start, at, [rules[key]]

    return edits


def pattern_edits(options: Options) -> CharFilter:
    """Returns the edits of the options `pattern`, `flags` and `replacement`."""
    pattern = Pattern(options.text("pattern"), options.text("flags", ""))
    replace = pattern.replacer(options.text("replacement", ""))
    return lambda text: ((*spans[0], replace(text, spans)) for spans in pattern.find(text))


def build_char_filter(kind: str, options: Options) -> CharFilter:
    """Returns the character filter of the given type."""
    match kind:
        case "html_strip":
            kept = frozenset(map(str.lower, options.texts("escaped_tags")))
            return lambda text: _html_strip(kept, text)
        case "mapping":
            return _mapping(options)
        case "pattern_replace":
            return pattern_edits(options)
    raise unsupported(f"the character filter [{kind}]")
