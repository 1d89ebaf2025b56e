"""Compiles vector searches: OpenSearch's `knn` query and `knn_score` script, and Elasticsearch's `knn`."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from services.search.engine import field_kinds
from services.search.engine import query as q
from services.search.engine.score_functions import Similarity
from services.search.errors import ILLEGAL_ARGUMENT, PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import MARKS, NESTED_MARK, NODE, PARENT, ROOT, Field
from services.search.options import Options, as_list
from services.search.query.combining import boosted, read_boost
from services.search.query.leaves import Leaves
from services.search.query.limits import RESULTS_MAX

Compile = Callable[[Any], q.Query]
"""Compiles the body of an inner query."""
_SCRIPT_SPACES = ("l2", "l1", "linf", "cosinesimil", "innerproduct")


def compile_knn(leaves: Leaves, options: Options, compile_inner: Compile) -> q.Query:
    """Compiles a `knn` query in the form of either product."""
    if "query_vector" in options.unread:
        default_k = options.integer("num_candidates", 10, 1)
        return _elasticsearch_knn(leaves, options, compile_inner, default_k)
    name, body = options.only_entry()
    return _opensearch_knn(leaves, name, Options("knn", body), compile_inner)


def compile_top_level_knn(leaves: Leaves, body: Any, compile_inner: Compile, size: int) -> q.Query:
    """Compiles Elasticsearch's search option `knn`, whose scores are added to those of the request's query."""
    queries = []
    for search in as_list(body):
        options = Options("knn", search)
        field = leaves.mapping.field(str(options.unread.get("field")))
        query = _elasticsearch_knn(leaves, options, compile_inner, default_k=max(size, 1))
        if field is not None and field.scope:  # A root document has the score of its best nested vector.
            query = q.Join(query, ROOT, NODE, "max")
        queries.append(boosted(query, read_boost(options)))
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
    _, similarity = _similarity(leaves, parameters.text("field"), parameters.required("query_value"), space)
    parameters.finish()
    return similarity


def _opensearch_knn(leaves: Leaves, name: str, options: Options, compile_inner: Compile) -> q.Query:
    selectors = [key for key in ("k", "max_distance", "min_score") if options.has(key)]
    if len(selectors) != 1:
        raise options.error("requires exactly one of k, distance or score to be set")
    field, similarity = _similarity(leaves, name, options.required("vector"))
    min_score = options.number("min_score", 0, 0, q.SCORE_MAX)
    if options.has("max_distance"):
        max_distance = options.number("max_distance", 0, -q.SCORE_MAX, q.SCORE_MAX)
        min_score = _score_at_distance(similarity.space, max_distance)
    filters = []
    if (condition := options.get("filter")) is not None:
        filters.append(compile_inner(condition))
    k = options.integer("k", 0, 1, RESULTS_MAX)
    options.choice("expand_nested_docs", ("false",), "false")
    boost = read_boost(options)
    options.finish("method_parameters", "rescore", "max_distance")  # The first two tune approximate searches.
    return boosted(_nearest(leaves, field, similarity, filters, k, min_score), boost)


def _elasticsearch_knn(leaves: Leaves, options: Options, compile_inner: Compile, default_k: int) -> q.Query:
    field, similarity = _similarity(leaves, options.text("field"), options.required("query_vector"))
    k = options.integer("k", min(default_k, RESULTS_MAX), 1, RESULTS_MAX)
    if options.integer("num_candidates", k, 1, RESULTS_MAX) < k:
        raise SearchError(ILLEGAL_ARGUMENT, "[num_candidates] cannot be less than [k]")
    min_score = 0.0
    if options.has("similarity"):
        threshold = options.number("similarity", 0, -q.SCORE_MAX, q.SCORE_MAX)
        distance = _distance_at_similarity(similarity.space, threshold)
        min_score = _score_at_distance(similarity.space, distance)
    options.get("rescore_vector")
    filters = [compile_inner(condition) for condition in as_list(options.get("filter"))]
    return _nearest(leaves, field, similarity, filters, k, min_score)


def _distance_at_similarity(space: str, similarity: float) -> float:
    """Converts one of Elasticsearch's similarities to one of OpenSearch's distances."""
    if space == "byte_dot_product":
        raise unsupported("[similarity] with the dot product of byte vectors", PARSING)
    if space == "l2":
        return similarity * similarity
    if space == "innerproduct":
        return -similarity
    return 1 - similarity


def _score_at_distance(space: str, distance: float) -> float:
    """Converts one of OpenSearch's distances to a score."""
    if space in ("cosinesimil", "dot_product"):
        return max(1 - distance / 2, 0)
    if distance >= 0:
        return 1 / (1 + distance)
    if space != "innerproduct":
        raise SearchError(ILLEGAL_ARGUMENT, f"[knn] requires distance to be non-negative for space type: {space}")
    return 1 - distance


def _similarity(leaves: Leaves, name: str, vector: Any, space: str = "") -> tuple[Field, Similarity]:
    """Returns a vector field, and the function that compares it with `vector`. An empty `space` is the field's."""
    leaves.count_clauses()
    field = leaves.mapping.field(name)
    if field is None or field.vector is None:
        raise SearchError(QUERY_SHARD, f"failed to create query: Field '{name}' is not knn_vector type.")
    space = space or field.vector.space
    dimension = field.vector.dimension or len(as_list(vector))
    try:
        packed = replace(field.vector, dimension=dimension, space=space).pack(vector)
    except ValueError as error:
        raise SearchError(QUERY_SHARD, f"failed to create query: the query vector is invalid: {error}") from None
    if space == "dot_product" and field.vector.is_bytes:
        space = "byte_dot_product"
    return field, Similarity(field.key, packed, space)


def _nearest(
    leaves: Leaves, field: Field, similarity: Similarity, filters: list[q.Query], k: int, min_score: float
) -> q.Query:
    parent_field = ""
    if field.scope:
        filters = [_filter_of_nested_vectors(leaves, condition, field.scope) for condition in filters]
        parent_field = PARENT
    has_vector = q.Terms(MARKS, [f"has:{field.key}"])
    return q.Nearest(q.filtered(has_vector, *filters), similarity, k, min_score, parent_field)


def _filter_of_nested_vectors(leaves: Leaves, condition: q.Query, scope: str) -> q.Query:
    """Applies a filter to the root documents of nested vectors, unless it tests their own fields."""
    for key in _tested_keys(condition):
        field = leaves.mapping.fields.get(field_kinds.name_of(key))
        if field is not None and field.scope == scope:
            return condition
    matching_roots = q.Bool(filter=(condition,), must_not=(q.Terms(MARKS, [NESTED_MARK]),))
    return q.Join(matching_roots, NODE, ROOT)


def _tested_keys(query: q.Query) -> Iterator[str]:
    """Yields the fields that a query tests in the documents that it selects."""
    if hasattr(query, "field"):
        yield query.field
    for clause in q.clauses(query):
        yield from _tested_keys(clause)
