"""Queries on the metadata fields that have no index field. They are compiled as ordinary fields, and then replaced."""

from collections.abc import Collection

from msgspec.structs import replace

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.errors import QUERY_SHARD, unsupported
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, NODE_BITS, Field
from services.search.options import check_patterns, glob_matches
from services.search.query.combining import constant_score
from services.search.query.limits import LONG_MAX
from services.search.query.ranges import inclusive_bounds

METADATA = {
    "_index": Field("_index", "keyword", "k:_index"),
    "_routing": Field("_routing", "keyword", "k:_routing"),
    "_seq_no": Field("_seq_no", "long", "i:_seq_no"),
    "_version": Field("_version", "long", "i:_version"),
}
SEQUENCE_NUMBERS_MAX = 128
"""The values of a `terms` query on `_seq_no`. Each becomes a range, although the query counts as one clause."""
_METADATA_KEYS = {field.key for field in METADATA.values()}


def replace_metadata(query: q.Query, index_names: Collection[str]) -> q.Query:
    """Replaces the leaves on `METADATA`. `index_names` are the name and the aliases of the index."""

    def replace_all(clauses: tuple[q.Query, ...]) -> tuple[q.Query, ...]:
        return tuple(replace_metadata(clause, index_names) for clause in clauses)

    match query:
        case q.Bool():
            return replace(
                query,
                must=replace_all(query.must),
                filter=replace_all(query.filter),
                should=replace_all(query.should),
                must_not=replace_all(query.must_not),
            )
        case q.DisMax():
            return replace(query, queries=replace_all(query.queries))
        case q.Boost():
            return replace(query, query=replace_metadata(query.query, index_names))
        case q.BestFuzzy(q.Fuzzy() as fuzzy) if fuzzy.field in _METADATA_KEYS:
            return _replace_leaf(fuzzy, index_names)
        case q.Terms() | q.Range() | q.Wildcard() | q.Fuzzy() | q.Regexp() if query.field in _METADATA_KEYS:
            return _replace_leaf(query, index_names)
    return query


def _replace_leaf(leaf: q.Unscored, index_names: Collection[str]) -> q.Query:
    name = field_kinds.name_of(leaf.field)
    match name, leaf:
        case "_routing", _:
            root_documents = q.negated(q.Terms(MARKS, [NESTED_MARK]))
            return constant_score(q.Routed(root_documents, leaf))
        case _, q.Range(lower=None, upper=None):  # Every document has a value.
            return q.All()
        case "_index", q.Terms(values=values):
            patterns = check_patterns([str(value) for value in values])
            return q.All() if _selects_index(patterns, index_names) else q.NOTHING
        case "_index", q.Wildcard() as wildcard:
            return q.All() if any(map(wildcard.matches, index_names)) else q.NOTHING
        case "_seq_no", q.Terms(values=values) if len(values) <= SEQUENCE_NUMBERS_MAX:
            ranges = [_sequence_range(number, number) for number in map(int, values)]
            return constant_score(q.any_of(ranges))
        case "_seq_no", q.Range() as numbers:
            first, last = inclusive_bounds(numbers)
            return _sequence_range(first, last)
    raise unsupported(f"this query on the metadata field [{name}]", QUERY_SHARD)


def _selects_index(patterns: list[str], index_names: Collection[str]) -> bool:
    if not set(index_names).isdisjoint(patterns):
        return True
    for pattern in until_deadline(patterns):
        if "*" in pattern and any(glob_matches(pattern, name) for name in index_names):
            return True
    return False


def _sequence_range(first: int, last: int) -> q.Query:
    """Returns the query for a range of sequence numbers, which are the high bits of `NODE`."""
    first_node = max(first, 0) << NODE_BITS
    last_node = min(((last + 1) << NODE_BITS) - 1, LONG_MAX)
    if first_node > last_node:
        return q.NOTHING
    return q.Range(NODE, first_node, last_node)
