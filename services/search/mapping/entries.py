"""Converts the parsed values of a stored document to the fields of its index entries."""

from collections import Counter
from operator import itemgetter
from typing import Any, TypeAlias

import msgspec

from services.search.engine.field_kinds import is_keyword
from services.search.errors import SearchError
from services.search.mapping.analysis import POSITION_GAP, Analyzer
from services.search.mapping.document_parser import Node, Parser
from services.search.mapping.fields import (
    COPIES_MAX,
    IGNORED,
    LONG_MARK,
    LONG_TEXT_MIN,
    MARKS,
    NESTED_MARK,
    NODE,
    NODE_BITS,
    PARENT,
    REPEATS_MARK,
    REPEATS_MAX,
    ROOT,
    STRUCTURED_TYPES,
    Field,
    range_keys,
)
from services.search.mapping.geo import encode_point
from services.search.mapping.limits import ITEM_SIZE

Terms: TypeAlias = list[tuple[str, int]]
"""The terms of one text, with their positions."""
FieldValues: TypeAlias = dict[str, list[Any]]
"""Values by the key of their field."""

_TERM = itemgetter(0)
_CHARACTERS_PER_TERM = 2
"""The length that a term counts as in `LONG_MARK`. An analyzer can produce more terms than a text has characters."""


def _terms_size(terms: Terms) -> int:
    """Returns the result of `Analyzer.terms_size` for terms that are already in memory."""
    return ITEM_SIZE * len(terms) + sum(map(len, map(_TERM, terms)))


def long_text_mark(field: Field, length: int) -> str:
    """Returns the mark of a text field with at least `LONG_TEXT_MIN` characters."""
    return f"{LONG_MARK}{length.bit_length()}:{field.key}"


def _has_many_repeats(analyzed: list[Terms]) -> bool:
    """Returns whether a field needs `REPEATS_MARK`."""
    repeats = sum(len(terms) - len(set(terms)) for terms in analyzed)
    if repeats == 0:
        return False
    if repeats > REPEATS_MAX:
        return True
    return any(max(Counter(terms).values(), default=0) > COPIES_MAX for terms in analyzed)


class EntryBuilder(msgspec.Struct, gc=False):
    """Builds the entries of one document, one node at a time. The result never depends on time."""

    parser: Parser
    seq_no: int
    has_routing: bool
    terms_size_max: int
    terms_size: int = 0
    """The size of the analyzed terms of all nodes so far. Once it exceeds the limit, no further text is analyzed."""
    # The parts of the current entry. `build` replaces them.
    _indexed: FieldValues = {}
    _stored: FieldValues = {}
    _marks: list[str] = []

    def build(self, node: Node) -> tuple[FieldValues, FieldValues]:
        """Returns the values of a node that are indexed, and those that are stored for sorting and aggregations."""
        root_id = self.seq_no << NODE_BITS
        self._indexed = {NODE: [root_id + node.number]}
        self._stored = {}
        self._marks = [] if node.parent is None else [NESTED_MARK, f"path:{node.scope}"]
        fields = self.parser.mapping.fields
        for name, values in node.values.items():
            field = fields[name]
            if field.type == "text":
                self._add_texts(field, values)
            elif field.type in STRUCTURED_TYPES:
                self._add_structured(field, values, node)
            elif len(values) == 1:  # The most common case needs no call.
                self._indexed[field.key] = values
                self._stored[field.key] = values
            else:
                self._add_sorted(field.key, set(values) if is_keyword(field.key) else values)
        for name, count in node.negative_zeros.items():
            self._marks.append(f"negative_zero:{name}")
            if count == node.values[name].count(0.0):
                self._marks.append(f"only_negative_zero:{name}")
        if self.has_routing and node.parent is None:
            self._marks.append("has:_routing")
        if node.marks:
            self._marks += sorted(node.marks)
        self._indexed[MARKS] = self._marks
        if node.parent is not None:
            self._indexed[ROOT] = [root_id]
            self._indexed[PARENT] = [root_id + node.parent.number]
        elif self.parser.ignored and "_ignored" not in fields:
            self._add_sorted(IGNORED, self.parser.ignored)
        return self._indexed, self._stored

    def _add_sorted(self, key: str, unsorted: set[Any] | list[Any]) -> None:
        values = sorted(unsorted)
        self._indexed[key] = values
        self._stored[key] = values
        if len(values) > 1:
            self._marks.append(f"many:{key}")

    def _add_structured(self, field: Field, values: list[Any], node: Node) -> None:
        if field.vector is not None:
            self._marks.append(f"has:{field.key}")
            self._stored[field.key] = values
        elif field.bound is not None:
            self._marks.append(f"has:{field.key}")
            for (lower_key, upper_key), (lower, upper) in zip(range_keys(field), values, strict=False):
                self._indexed[lower_key] = [lower]
                self._indexed[upper_key] = [upper]
        elif field.completion is not None:
            if keywords := self.parser.completion_keywords(field, node):
                self._add_sorted(field.key, set(keywords))
        else:
            self._add_sorted(field.key, [encode_point(latitude, longitude) for latitude, longitude in values])

    def _add_texts(self, field: Field, texts: list[str]) -> None:
        self._marks.append(f"has:{field.key}")
        if field.analyzer is None or field.analyzer.is_standard:  # The index analyzes these texts itself.
            self._indexed[field.key] = texts
            if len(texts) == 1:
                length = len(texts[0])
            else:
                self._marks.append(f"many:{field.key}")
                length = sum(map(len, texts))
        else:
            analyzed = self._analyze(field.analyzer, texts)
            if analyzed:
                self._indexed[field.key] = analyzed
            if _has_many_repeats(analyzed):
                self._marks.append(REPEATS_MARK + field.key)
            length = _CHARACTERS_PER_TERM * sum(map(len, analyzed))
        if length >= LONG_TEXT_MIN:
            self._marks.append(long_text_mark(field, length))

    def _analyze(self, analyzer: Analyzer, texts: list[str]) -> list[Terms]:
        """Returns the terms of the texts that fit into the document, or none if the analyzer rejects one text."""
        analyzed: list[Terms] = []
        for text in texts:
            if self.terms_size > self.terms_size_max:
                break
            try:
                terms = analyzer.terms(text)
            except SearchError:
                return []
            self.terms_size += _terms_size(terms)
            if analyzed:
                terms = [(term, position + POSITION_GAP) for term, position in terms]
            analyzed.append(terms)
        return analyzed
