"""The filters `synonym` and `synonym_graph`."""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby, islice, product
from math import inf
from operator import attrgetter, itemgetter
from typing import TypeAlias

from services.search.engine.deadline import until_deadline
from services.search.errors import unsupported
from services.search.mapping.char_filters import grown_length_max
from services.search.mapping.growth import CHARACTER_SIZE
from services.search.mapping.tokenizers import Token, TokenFilter, Tokenizer
from services.search.options import Options, trim
from services.search.work_budget import charge_inline

ANALYZED_CHARACTERS_MIN = 16_384
ANALYZED_GROWTH_MAX = 16
"""A phrase keeps 16 terms, so that n-grams of the rules are within this limit."""
SYNONYMS_MAX = 100_000
WORDS_MAX = 16
_ESCAPE = re.compile(r"\\(.)")
_ESCAPE_OR_SEPARATOR = re.compile(r"\\.|=>|,")
_Replacement: TypeAlias = tuple[Token, Token, list[tuple[str, ...]]]
"""The first and last token that a synonym rule matches, and the phrases that replace them."""


class Synonyms:
    """A filter that replaces words with their synonyms. The words of a replacement take consecutive positions."""

    def __init__(self, rules: dict[tuple[str, ...], list[tuple[str, ...]]], is_graph: bool) -> None:
        self._rules = rules
        self.is_graph = is_graph
        self._longest = max(map(len, rules), default=1)
        sizes = (sum(CHARACTER_SIZE + len(term) for target in each for term in target) for each in rules.values())
        self.growth = max(sizes, default=0) / CHARACTER_SIZE + 1
        """The highest ratio of the output's size to the input's."""

    def __call__(self, stream: Iterable[Token]) -> Iterator[Token]:
        return self._replace(self._find(list(stream)))

    def paths(self, stream: Iterable[Token]) -> Iterator[Iterable[Token]]:
        """Yields one stream for each choice among the synonyms of several words."""
        choices = (
            [(first, last, own) for own in ([[each] for each in targets] if max(map(len, targets)) > 1 else [targets])]
            for first, last, targets in self._find(list(stream))
        )
        return map(self._replace, product(*choices))

    def alternatives(self, tokens: list[Token]) -> list[list[list[Token]]]:
        """Returns, for each word or matching phrase of a text, the tokens of each of its synonyms."""
        return [
            [list(self._replace([(first, last, [target])])) for target in dict.fromkeys(targets)]
            for first, last, targets in self._find(tokens)
        ]

    def _find(self, tokens: list[Token]) -> Iterator[_Replacement]:
        at = 0
        rules = self._rules
        while at < len(tokens):
            window = tuple(token.term for token in tokens[at : at + self._longest])
            source = next((window[:n] for n in range(len(window), 0, -1) if window[:n] in rules), window[:1])
            yield tokens[at], tokens[at + len(source) - 1], rules.get(source) or [source]
            at += len(source)

    def _replace(self, replacements: Iterable[_Replacement]) -> Iterator[Token]:
        shift = 0
        for first, last, targets in replacements:
            pairs = dict.fromkeys(pair for target in targets for pair in enumerate(target))
            for offset, term in sorted(pairs, key=itemgetter(0)):
                kind = first.type if term == first.term else "SYNONYM"
                yield Token(
                    term,
                    first.position + shift + offset,
                    first.start,
                    last.end,
                    kind,
                    1,
                    first.is_keyword and term == first.term,
                )
            shift += max(map(len, targets)) - 1 - (last.position - first.position)


def _truncated(tokens: Iterable[Token], size_max: int) -> Iterator[Token]:
    """Ends a stream at a total size. It raises no error, because stored definitions must remain valid."""
    for token in tokens:
        charge_inline(len(token.term) + 8)
        if (size_max := size_max - len(token.term) - 1) < 0:
            return
        yield token


def _split(text: str, separator: str) -> list[str]:
    """Splits a text at each separator that no backslash escapes, and omits the empty parts."""
    if "\\" not in text:
        return [*filter(None, text.split(separator))]
    parts = []
    start = 0
    for match in _ESCAPE_OR_SEPARATOR.finditer(text):
        if match[0] == separator:
            parts.append(text[start : match.start()])
            start = match.end()
    return [*filter(None, [*parts, text[start:]])]


def parse_synonyms(options: Options, texts: list[str], is_first_format: bool = False) -> Iterator[list[list[str]]]:
    """Yields the phrases of each rule's one or two sides. The first format has no lines, comments or escapes."""
    if is_first_format:
        yield from ([[*map(str.strip, side.split(","))] for side in text.split("=>", 1)] for text in texts)
        return
    for line in (line for text in texts for line in text.replace("\r", "\n").split("\n")):
        if line and line[0] != "#":
            if len(sides := _split(line, "=>")) > 2:
                raise options.error(f"has the rule [{line[:200]}] with more than one [=>]")
            listed = [_split(side, ",") for side in (sides if len(sides) == 2 else [line])]
            if "\\" in line:
                listed = [[_ESCAPE.sub(r"\1", each) for each in side] for side in listed]
            yield [[*map(trim, side)] for side in listed]


def synonyms(
    options: Options,
    tokenizer: Tokenizer,
    preceding: list[TokenFilter],
    *,
    is_graph: bool,
    is_first_format: bool,
    is_limited: bool,
) -> TokenFilter:
    """Returns a filter for rules in Solr's format. `is_limited` bounds the length of their analyzed terms."""
    texts = options.texts("synonyms")
    if not is_first_format:
        preceding = [each for each in preceding if not isinstance(each, Synonyms)]
    remaining = ANALYZED_CHARACTERS_MIN + ANALYZED_GROWTH_MAX * sum(map(len, texts)) if is_limited else inf

    def phrases(side: list[str]) -> list[tuple[str, ...]]:
        nonlocal remaining
        found = []
        for phrase in side:
            tokens = tokenizer(phrase) if phrase or is_first_format else ()
            for token_filter in preceding:
                tokens = _truncated(token_filter(tokens), grown_length_max(phrase))
            own = [*islice(tokens, WORDS_MAX)]
            if not is_first_format and (len(own) == WORDS_MAX or any(t.position != at for at, t in enumerate(own))):
                # Of the terms at one position, the first remains. As with `lenient`, a phrase with a gap is dropped.
                words = [next(group) for _, group in groupby(own, attrgetter("position"))]
                own = words if all(token.position == at for at, token in enumerate(words)) else []
            found.append(tuple(token.term for token in own))
            if (remaining := remaining - sum(map(len, found[-1]))) < 0:
                raise unsupported(
                    f"a synonym filter whose analyzed terms are over {ANALYZED_GROWTH_MAX} times as long as its rules"
                )
        return [phrase for phrase in found if phrase]

    expand = options.flag("expand", True)
    size = 0
    options.choice("format", ("solr",), "solr")
    options.get("lenient"), options.get("updateable")
    rules: dict[tuple[str, ...], list[tuple[str, ...]]] = {}
    for left, *right in until_deadline(parse_synonyms(options, texts, is_first_format)):
        sources = phrases(left)
        if expand and not (right or is_first_format) and len(sources) < 2:
            continue
        targets = phrases(*right) if right else sources if expand else sources[:1]
        if not (targets or is_first_format):
            continue
        if (size := size + len(sources) * len(targets)) > SYNONYMS_MAX:
            raise unsupported(f"a filter with more than {SYNONYMS_MAX} pairs of synonyms")
        for source in sources:
            # A following shingle filter depends on the order: the original is last in a graph, and otherwise first.
            own = targets if right else sorted(targets, key=source.__eq__, reverse=not is_graph)
            rules.setdefault(source, []).extend(own)
    return Synonyms(rules, is_graph)
