"""The checks of a deletion by query that depend on the documents.

The invariant: a deletion never removes a document that OpenSearch would keep. `services.search.query.exactness`
rejects the queries that are approximate for any document. The remaining differences concern rare values, such as a
word with a soft hyphen. Checking each match before it is deleted adds no cost to indexing or to searches.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from services.search.engine import query as q
from services.search.engine.interface import Snapshot
from services.search.errors import SearchError, approximate
from services.search.mapping.fields import FLAT_TYPES, MARKS, Field
from services.search.mapping.mapping import Mapping
from services.search.mapping.reference_analysis import Approximate, reference_terms
from services.search.mapping.reference_values import Decimals, check_value, has_approximate_values
from services.search.mapping.structured import is_one_value
from services.search.options import as_text
from services.search.query.exactness import Leaf, current_analyzer, leaves_of

_decode = msgspec.json.Decoder(float_hook=Decimals).decode
_Terms = list[tuple[str, int]]


def _matches(leaf: Leaf, terms: _Terms) -> bool:
    """Returns whether a leaf matches the terms of one value."""
    match leaf:
        case q.Term():
            return any(term == leaf.value for term, _ in terms)
        case q.Terms():
            return not {term for term, _ in terms}.isdisjoint(leaf.values)
        case q.Range():
            return any(leaf.contains(term) for term, _ in terms)
        case q.Phrase():
            *words, (offset, last) = leaf.terms
            ends = (at for term, at in terms if (term.startswith(last) if leaf.prefix else term == last))
            present = set(terms)
            return any(all((word, end - offset + at) in present for at, word in words) for end in ends)
    return any(leaf.matches(term) for term, _ in terms)


def _values(mapping: Mapping, path: str, value: Any, *, is_copy: bool = False) -> Iterator[tuple[Field, Any, bool]]:
    """Yields each value of a source with a field that receives it, and whether `copy_to` has copied it."""
    field = mapping.fields.get(path)
    if isinstance(value, list) and not (field and is_one_value(field, value)):
        for each in value:
            yield from _values(mapping, path, each, is_copy=is_copy)
    elif isinstance(value, dict) and (field is None or field.declared_type in FLAT_TYPES):
        for key, each in value.items():
            yield from _values(mapping, path if field else f"{path}.{key}".lstrip("."), each, is_copy=is_copy)
    elif field is not None:
        yield from ((each, value, is_copy) for each in (field, *field.multi_fields))
        for name in () if is_copy else field.copy_to:
            yield from _values(mapping, name, value, is_copy=True)


class MatchCheck:
    """Finds the matches of a query in one index that OpenSearch might not match."""

    def __init__(self, mapping: Mapping, query: q.Query) -> None:
        self._mapping = mapping
        self._leaves: dict[str, list[Leaf]] = {}
        """The leaves on each field that the query reads. A test for existence has none."""
        for leaf in leaves_of(query):
            names = [leaf.field[2:].partition("..")[0]]
            if leaf.field == MARKS and isinstance(leaf, q.Terms):
                names = [str(each)[6:] for each in leaf.values if str(each).startswith("has:")]
            for field in filter(None, map(mapping.fields.get, names)):
                if has_approximate_values(field):
                    self._leaves.setdefault(field.name, []).extend([leaf] * (leaf.field == field.key))

    @property
    def reads_sources(self) -> bool:
        return bool(self._leaves)

    def error(self, source: bytes) -> SearchError | None:
        """Returns the reason to keep a document, if any."""
        for field, value, is_copy in _values(self._mapping, "", _decode(source)):
            if field.name in self._leaves:
                try:
                    check_value(field, value, is_copy=is_copy)
                    if (own := field.null_value if value is None else value) is not None and not isinstance(own, dict):
                        self._check_terms(field, as_text(own) if field.analyzer or field.counted else "")
                except Approximate as cause:
                    return approximate(f"this document's value of [{field.name}], because of {cause},")
                except SearchError as error:  # The analyzer exceeded a limit, so the index lacks the value.
                    return error.detached()
        return None

    def _check_terms(self, field: Field, text: str) -> None:
        if (analyzer := field.analyzer or field.counted) is None or not (leaves := self._leaves[field.name]):
            return
        own, expected = analyzer.terms(text), reference_terms(current_analyzer(self._mapping, analyzer), text)
        if field.type == "keyword":
            own = [(str(field.convert(text)), 0)]
        if own != expected and (
            field.counted or any(_matches(each, own) != _matches(each, expected) for each in leaves)
        ):
            raise Approximate("its terms")


def _expanded_terms(leaf: q.Fuzzy | q.Phrase | q.Completions, snapshot: Snapshot) -> Iterable[str]:
    if isinstance(leaf, q.Fuzzy):
        return snapshot.matching_terms(leaf)
    prefix = leaf.terms[-1][1] if isinstance(leaf, q.Phrase) else leaf.prefix
    return (term for term, _ in snapshot.terms(leaf.field, prefix))


def limited_leaves(query: q.Query) -> Iterator[q.Fuzzy | q.Phrase | q.Completions]:
    """Yields the leaves of which OpenSearch searches only the best or the first terms."""
    if isinstance(query, q.Fuzzy | q.Completions) or (isinstance(query, q.Phrase) and query.prefix):
        yield query
    else:
        for clause in (query.query,) if isinstance(query, q.Computed) else q.clauses(query):
            yield from limited_leaves(clause)


def check_expansions(query: q.Query, snapshots: list[Snapshot]) -> None:
    """Raises SearchError if a leaf has more terms in the shards of an index than OpenSearch would search. It blocks."""
    for leaf in limited_leaves(query):
        limit = leaf.expansions if isinstance(leaf, q.Phrase) else q.DEFAULT_EXPANSIONS
        terms: set[str] = set()
        for snapshot in snapshots:
            terms.update(_expanded_terms(leaf, snapshot))
            if len(terms) > limit:
                kind = "fuzzy term" if isinstance(leaf, q.Fuzzy) else "phrase prefix"
                raise approximate(f"a {kind} that matches more than {limit} terms of [{leaf.field[2:]}]")
