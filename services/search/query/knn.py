"""Compiles vector searches: OpenSearch's `knn` query and `knn_score` script, and Elasticsearch's `knn`."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from services.search.engine import query as q
from services.search.engine.score_functions import Similarity
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, PARENT, ROOT, Field
from services.search.options import Options, as_list
from services.search.query.leaves import BOOST_MAX, Leaves, boosted

Compile = Callable[[Any], q.Query]
NEIGHBORS_MAX = 10_000
_SCRIPT_SPACES = ("l2", "l1", "linf", "cosinesimil", "innerproduct")


def _similarity(leaves: Leaves, name: str, vector: Any, space: str = "") -> tuple[Field, Similarity]:
    leaves.count_clauses()
    if (field := leaves.mapping.field(name)) is None or field.vector is None:
        raise SearchError(QUERY_SHARD, f"failed to create query: Field '{name}' is not knn_vector type.")
    space = space or field.vector.space
    dimension = field.vector.dimension or len(as_list(vector))
    try:
        packed = replace(field.vector, dimension=dimension, space=space).pack(vector)
    except ValueError as error:
        raise SearchError(QUERY_SHARD, f"failed to create query: the query vector is invalid: {error}") from None
    is_byte_product = space == "dot_product" and field.vector.is_bytes
    return field, Similarity(field.key, packed, "byte_dot_product" if is_byte_product else space)


def _field_keys(query: q.Query) -> Iterator[str]:
    """Yields the fields that a query tests in the documents that it selects."""
    if hasattr(query, "field"):
        yield query.field
    for each in q.clauses(query):
        yield from _field_keys(each)


def _nearest(
    leaves: Leaves, field: Field, function: Similarity, filters: list[q.Query], k: int, min_score: float
) -> q.Query:
    def in_own_scope(query: q.Query) -> q.Query:
        """Applies a filter of nested vectors to their root documents, unless it tests their own fields."""
        tested = (leaves.mapping.fields.get(key[2:]) for key in _field_keys(query))
        if not field.scope or any(each is not None and each.scope == field.scope for each in tested):
            return query
        return q.Join(q.Bool(filter=(query,), must_not=(q.Terms(MARKS, [NESTED_MARK]),)), NODE, ROOT)

    candidates = q.filtered(q.Terms(MARKS, [f"has:{field.key}"]), *map(in_own_scope, filters))
    return q.Nearest(candidates, function, k, min_score, PARENT if field.scope else "")


def _distance_score(space: str, distance: float) -> float:
    """Returns the score at one of OpenSearch's distances."""
    if space in ("cosinesimil", "dot_product"):
        return max(1 - distance / 2, 0)
    if distance < 0 and space != "innerproduct":
        raise SearchError(ILLEGAL_ARGUMENT, f"[knn] requires distance to be non-negative for space type: {space}")
    return 1 / (1 + distance) if distance >= 0 else 1 - distance


def compile_knn(leaves: Leaves, options: Options, compile_inner: Compile) -> q.Query:
    """Compiles a `knn` query in the form of either product."""
    if "query_vector" in options.unread:
        return _elasticsearch_knn(leaves, options, compile_inner, options.integer("num_candidates", 10, 1))
    name, body = options.only_entry()
    own = Options("knn", body)
    if sum(own.unread.get(key) is not None for key in ("k", "max_distance", "min_score")) != 1:
        raise own.error("requires exactly one of k, distance or score to be set")
    field, function = _similarity(leaves, name, own.required("vector"))
    min_score = own.number("min_score", 0, 0, q.SCORE_MAX)
    if own.unread.get("max_distance") is not None:
        min_score = _distance_score(function.space, own.number("max_distance", 0, -q.SCORE_MAX, q.SCORE_MAX))
    filters = [compile_inner(body)] if (body := own.get("filter")) is not None else []
    query = _nearest(leaves, field, function, filters, own.integer("k", 0, 1, NEIGHBORS_MAX), min_score)
    own.choice("expand_nested_docs", ("false",), "false")
    query = boosted(query, own.number("boost", 1, 0, BOOST_MAX))
    own.finish("method_parameters", "rescore", "max_distance")  # The first two tune approximate searches.
    return query


def _elasticsearch_knn(leaves: Leaves, options: Options, compile_inner: Compile, default_k: int) -> q.Query:
    field, function = _similarity(leaves, options.text("field"), options.required("query_vector"))
    k = options.integer("k", min(default_k, NEIGHBORS_MAX), 1, NEIGHBORS_MAX)
    min_score = 0.0
    if options.integer("num_candidates", k, 1, NEIGHBORS_MAX) < k:
        raise SearchError(ILLEGAL_ARGUMENT, "[num_candidates] cannot be less than [k]")
    if options.unread.get("similarity") is not None:
        limit = options.number("similarity", 0, -q.SCORE_MAX, q.SCORE_MAX)
        if function.space == "byte_dot_product":
            raise unsupported("[similarity] with the dot product of byte vectors", PARSING)
        distances = {"l2": limit * limit, "innerproduct": -limit}
        min_score = _distance_score(function.space, distances.get(function.space, 1 - limit))
    options.get("rescore_vector")
    return _nearest(leaves, field, function, [*map(compile_inner, as_list(options.get("filter")))], k, min_score)


def compile_top_level_knn(leaves: Leaves, body: Any, compile_inner: Compile, size: int) -> q.Query:
    """Compiles Elasticsearch's search option `knn`, whose scores are added to those of the request's query."""
    queries = []
    for options in (Options("knn", each) for each in as_list(body)):
        field = leaves.mapping.field(str(options.unread.get("field")))
        query = _elasticsearch_knn(leaves, options, compile_inner, max(size, 1))
        query = q.Join(query, ROOT, NODE, "max") if field is not None and field.scope else query
        queries.append(boosted(query, options.number("boost", 1, 0, BOOST_MAX)))
        options.finish()
    return q.any_of(queries)


def knn_script(leaves: Leaves, body: Any) -> Similarity:
    """Compiles the script `knn_score`. Raises SearchError for every other script."""
    if not isinstance(body, dict) or body.get("lang") != "knn":
        raise SearchError(PARSING, "[script_score] supports only the script [knn_score]; Painless is not supported")
    script = Options("script", body)
    script.choice("source", ("knn_score",), "")
    parameters = Options("params", script.required("params"))
    script.finish("lang")
    space = parameters.choice("space_type", _SCRIPT_SPACES, "")
    function = _similarity(leaves, parameters.text("field"), parameters.required("query_value"), space)[1]
    parameters.finish()
    return function
