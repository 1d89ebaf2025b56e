"""The filters `synonym` and `synonym_graph`."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice, product
from operator import itemgetter
from typing import TypeAlias

import msgspec

from services.search.engine.deadline import check_deadline, until_deadline
from services.search.mapping.char_filters import grown_length_max
from services.search.mapping.gram_filters import first_at_each_position
from services.search.mapping.limits import PHRASE_WORDS_MAX
from services.search.mapping.tokenizers import Token, TokenFilter, Tokenizer
from services.search.options import Options, trim
from services.search.result_size import ResultSize

Phrase: TypeAlias = tuple[str, ...]
"""The analyzed terms of one or more words."""

_PHRASE_BYTES = 40
"""The size that is counted for a phrase, in addition to its characters."""
_PAIR_BYTES = 8
"""The size of the reference from a phrase to one of its synonyms."""
_QUOTED_RULE_LENGTH = 200
_ESCAPE = re.compile(r"\\(.)")
_ESCAPE_OR_SEPARATOR = re.compile(r"\\.|=>|,")


class _Match(msgspec.Struct, frozen=True, gc=False):
    """Consecutive tokens of a text, and the phrases that replace them. A word without a rule replaces itself."""

    first: Token
    last: Token
    targets: list[Phrase]

    def with_only(self, target: Phrase) -> "_Match":
        return _Match(self.first, self.last, [target])


def _terms_by_offset(phrases: list[Phrase]) -> Iterable[tuple[int, str]]:
    """Returns each distinct pair of a term's offset in its phrase and the term, ordered by the offset."""
    if len(phrases) == 1:
        return enumerate(phrases[0])
    pairs: list[tuple[int, str]] = []
    for phrase in phrases:
        pairs += enumerate(phrase)
    return sorted(dict.fromkeys(pairs), key=itemgetter(0))


def _replace(matches: Iterable[_Match]) -> Iterator[Token]:
    """Yields the tokens of the targets. Later tokens move if the longest target and its match differ in length."""
    shift = 0
    for match in matches:
        first = match.first
        last = match.last
        offset = 0  # After the loop, it is the offset of the last word of the longest target.
        for offset, term in _terms_by_offset(match.targets):
            position = first.position + shift + offset
            if term == first.term:
                yield Token(term, position, first.start, last.end, first.type, is_keyword=first.is_keyword)
            else:
                yield Token(term, position, first.start, last.end, "SYNONYM")
        shift += offset - (last.position - first.position)


class Synonyms:
    """A filter that replaces words with their synonyms. The words of a replacement take consecutive positions."""

    def __init__(self, rules: dict[Phrase, list[Phrase]], is_graph: bool) -> None:
        self.is_graph = is_graph
        self._rules = rules
        self._longest_source = max(map(len, rules), default=1)

    def __call__(self, tokens: Iterable[Token]) -> Iterator[Token]:
        return _replace(self._find_matches(list(tokens)))

    def paths(self, tokens: Iterable[Token]) -> Iterator[Iterable[Token]]:
        """Yields one stream for each choice among the synonyms of several words."""
        choices = []
        for match in self._find_matches(list(tokens)):
            if any(len(target) > 1 for target in match.targets):
                choices.append([match.with_only(target) for target in match.targets])
            else:
                choices.append([match])
        return map(_replace, product(*choices))

    def alternatives(self, tokens: list[Token]) -> list[list[list[Token]]]:
        """Returns, for each word or matching phrase of a text, the tokens of each of its synonyms."""
        groups = []
        for match in self._find_matches(tokens):
            streams = [_replace([match.with_only(target)]) for target in match.targets]
            groups.append([list(stream) for stream in streams])
        return groups

    def _find_matches(self, tokens: list[Token]) -> Iterator[_Match]:
        """Divides the tokens into matches. At each token, the rule with the longest source applies."""
        terms = tuple([token.term for token in tokens])
        start = 0
        while start < len(tokens):
            source = terms[start : start + self._longest_source]
            while len(source) > 1 and source not in self._rules:
                source = source[:-1]
            end = start + len(source)
            targets = self._rules.get(source) or [source]
            yield _Match(tokens[start], tokens[end - 1], targets)
            start = end


@dataclass(frozen=True, slots=True)
class _Rule:
    """One rule in Solr's format, before its phrases are analyzed."""

    left: list[str]
    right: list[str] | None = None
    """The phrases after `=>`. Without them, the phrases on the left are equivalent."""


def _split(text: str, separator: str) -> list[str]:
    """Splits a text at each separator that no backslash escapes, and omits the empty parts."""
    parts = []
    start = 0
    for match in _ESCAPE_OR_SEPARATOR.finditer(text):
        if match[0] == separator:
            parts.append(text[start : match.start()])
            start = match.end()
    parts.append(text[start:])
    return [part for part in parts if part]


def _parse_side(side: str) -> list[str]:
    return [trim(_ESCAPE.sub(r"\1", phrase)) for phrase in _split(side, ",")]


def _parse_rules(options: Options) -> Iterator[_Rule]:
    for text in options.texts("synonyms"):
        for line in text.replace("\r", "\n").split("\n"):
            if not line or line.startswith("#"):
                continue
            sides = _split(line, "=>")
            if len(sides) > 2:
                raise options.error(f"has the rule [{line[:_QUOTED_RULE_LENGTH]}] with more than one [=>]")
            if len(sides) == 2:
                yield _Rule(_parse_side(sides[0]), _parse_side(sides[1]))
            else:
                yield _Rule(_parse_side(line))


def _parse_first_format_rules(options: Options) -> Iterator[_Rule]:
    """Yields one rule for each entry. The first format has no lines, comments or escapes."""
    for text in options.texts("synonyms"):
        left, arrow, right = text.partition("=>")
        sources = [phrase.strip() for phrase in left.split(",")]
        if arrow:
            yield _Rule(sources, [phrase.strip() for phrase in right.split(",")])
        else:
            yield _Rule(sources)


def _truncated(tokens: Iterable[Token], size_max: int) -> Iterator[Token]:
    """Ends a stream at a total size. It raises no error, because stored definitions must remain valid."""
    size = 0
    for token in tokens:
        check_deadline()
        size += len(token.term) + 1
        if size > size_max:
            return
        yield token


class SynonymBuilder:
    """Builds a synonym filter. The phrases of its rules pass through the components that precede it."""

    def __init__(
        self, tokenizer: Tokenizer, preceding: list[TokenFilter], is_first_format: bool, size: ResultSize | None
    ) -> None:
        """`size` counts the memory of the analyzed rules. Without it, they have no limit."""
        if not is_first_format:
            preceding = [token_filter for token_filter in preceding if not isinstance(token_filter, Synonyms)]
        self._tokenizer = tokenizer
        self._preceding = preceding
        self._is_first_format = is_first_format
        self._size = size

    def build(self, options: Options, is_graph: bool) -> Synonyms:
        expands = options.flag("expand", True)
        options.choice("format", ("solr",), "solr")
        # These two options are accepted and ignored.
        options.get("lenient")
        options.get("updateable")
        parse = _parse_first_format_rules if self._is_first_format else _parse_rules
        rules: dict[Phrase, list[Phrase]] = {}
        for rule in until_deadline(parse(options)):
            sources = self._analyze_side(rule.left)
            if rule.right is not None:
                targets = self._analyze_side(rule.right)
            elif not expands:
                targets = sources[:1]
            elif len(sources) > 1 or self._is_first_format:
                targets = sources
            else:
                continue  # A single phrase has no synonyms.
            if not targets and not self._is_first_format:
                continue
            self._count(_PAIR_BYTES * len(sources) * len(targets))
            for source in until_deadline(sources):
                ordered = targets
                if rule.right is None:
                    ordered = _with_original_placed(targets, source, is_graph)
                rules.setdefault(source, []).extend(ordered)
        for source, targets in until_deadline(rules.items()):
            rules[source] = list(dict.fromkeys(targets))
        return Synonyms(rules, is_graph)

    def _count(self, size: int) -> None:
        if self._size is not None:
            self._size.add(size)

    def _analyze_side(self, texts: list[str]) -> list[Phrase]:
        phrases = []
        for text in texts:
            phrase = self._analyze(text)
            self._count(_PHRASE_BYTES + sum(map(len, phrase)))
            if phrase:
                phrases.append(phrase)
        return phrases

    def _analyze(self, text: str) -> Phrase:
        """Returns the terms of a phrase, or an empty tuple if the phrase is dropped."""
        if not text and not self._is_first_format:
            return ()
        stream = self._tokenizer(text)
        for token_filter in self._preceding:
            stream = _truncated(token_filter(stream), grown_length_max(text))
        tokens = list(islice(stream, PHRASE_WORDS_MAX))
        if not self._is_first_format:
            tokens = list(first_at_each_position(tokens))
            has_gap = any(token.position != index for index, token in enumerate(tokens))
            if has_gap:  # OpenSearch drops such a phrase with `lenient`.
                return ()
        return tuple(token.term for token in tokens)


def _with_original_placed(targets: list[Phrase], original: Phrase, is_graph: bool) -> list[Phrase]:
    """Moves the original phrase to the end in a graph, and otherwise to the front. Shingles depend on the order."""
    return sorted(targets, key=lambda target: target == original, reverse=not is_graph)
