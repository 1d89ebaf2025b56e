"""Queries on the metadata fields that have no index field. They are compiled as ordinary fields, and then replaced."""

from collections.abc import Collection

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.deadline import until_deadline
from services.search.errors import QUERY_SHARD, unsupported
from services.search.mapping.documents import NODE_BITS
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, Field
from services.search.options import check_patterns, glob_matches

METADATA = {
    "_index": Field("_index", "keyword", "k:_index"),
    "_routing": Field("_routing", "keyword", "k:_routing"),
    "_seq_no": Field("_seq_no", "long", "i:_seq_no"),
    "_version": Field("_version", "long", "i:_version"),
}
SEQUENCE_NUMBERS_MAX = 128
_SEQUENCE_MAX = 2 ** (63 - NODE_BITS) - 1
_KEYS = {field.key for field in METADATA.values()}


def _sequence_range(first: int, last: int) -> q.Query:
    first = max(first, 0)
    last = min(last, _SEQUENCE_MAX)
    return q.Range(NODE, first << NODE_BITS, (last + 1 << NODE_BITS) - 1) if first <= last else q.NOTHING


def _replacement(leaf: q.Unscored, index_names: Collection[str]) -> q.Query:
    match leaf.field[2:], leaf:
        case "_routing", _:
            return q.Boost(q.Routed(q.negated(q.Terms(MARKS, [NESTED_MARK])), leaf), 1, True)
        case _, q.Range(lower=None, upper=None):
            return q.All()
        case "_index", q.Terms():
            patterns = check_patterns([*map(str, leaf.values)])
            found = not {*index_names}.isdisjoint(patterns) or any(
                glob_matches(each, name) for each in until_deadline(patterns) if "*" in each for name in index_names
            )
            return q.All() if found else q.NOTHING
        case "_index", q.Wildcard():
            return q.All() if any(map(leaf.matches, index_names)) else q.NOTHING
        case "_seq_no", q.Terms() if len(leaf.values) <= SEQUENCE_NUMBERS_MAX:
            return q.Boost(q.any_of([_sequence_range(int(each), int(each)) for each in leaf.values]), 1, True)
        case "_seq_no", q.Range():
            first = 0 if leaf.lower is None else int(leaf.lower) + (not leaf.include_lower)
            last = _SEQUENCE_MAX if leaf.upper is None else int(leaf.upper) - (not leaf.include_upper)
            return _sequence_range(first, last)
    raise unsupported(f"this query on the metadata field [{leaf.field[2:]}]", QUERY_SHARD)


def replace_metadata(query: q.Query, index_names: Collection[str]) -> q.Query:
    """Replaces the leaves on `METADATA`. `index_names` are the name and the aliases of the index."""

    def each(clauses: tuple[q.Query, ...]) -> tuple[q.Query, ...]:
        return tuple(replace_metadata(clause, index_names) for clause in clauses)

    match query:
        case q.Bool():
            return q.Bool(each(query.must), each(query.filter), each(query.should), each(query.must_not), query.minimum)
        case q.DisMax():
            return replace(query, queries=each(query.queries))
        case q.Boost():
            return replace(query, query=replace_metadata(query.query, index_names))
        case q.BestFuzzy(q.Fuzzy() as fuzzy) if fuzzy.field in _KEYS:
            return _replacement(fuzzy, index_names)
        case q.Terms() | q.Range() | q.Wildcard() | q.Fuzzy() | q.Regexp() if query.field in _KEYS:
            return _replacement(query, index_names)
    return query
