"""Compiles `multi_match`."""

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.errors import PARSING, SearchError
from services.search.options import Options
from services.search.query.combining import best_of, boosted, combine
from services.search.query.field_selection import WeightedField, select_fields
from services.search.query.full_text import MatchKind, has_no_terms, match_text, text_paths
from services.search.query.leaves import Leaves
from services.search.query.match_options import MatchOptions, read_match_options

_KINDS_BY_TYPE = {
    "best_fields": MatchKind.WORDS,
    "most_fields": MatchKind.WORDS,
    "cross_fields": MatchKind.WORDS,
    "phrase": MatchKind.PHRASE,
    "phrase_prefix": MatchKind.PHRASE_PREFIX,
    "bool_prefix": MatchKind.BOOL_PREFIX,
}
_TYPES_THAT_ADD_SCORES = ("most_fields", "bool_prefix")


def compile_multi_match(leaves: Leaves, options: Options) -> q.Query:
    """Compiles the body of a `multi_match` query."""
    text = options.text("query")
    match_type = options.choice("type", _KINDS_BY_TYPE, "best_fields")
    default_tie_breaker = 1 if match_type in _TYPES_THAT_ADD_SCORES else 0
    tie_breaker = options.number("tie_breaker", default_tie_breaker, 0, 1)
    if match_type == "bool_prefix" and options.has("cutoff_frequency"):
        raise SearchError(PARSING, "[cutoff_frequency] not allowed for type [bool_prefix]")
    selection = select_fields(leaves, options.texts("fields"))
    match_options = read_match_options(leaves.mapping, options)
    if selection.is_all:
        match_options = replace(match_options, lenient=True)

    fields = selection.fields
    queries: list[q.Query] = []
    if match_options.empty_matches_all:
        is_empty_in_a_field = any(has_no_terms(field, text, match_options) for field, _ in fields)
        if is_empty_in_a_field:
            queries.append(q.All())
    if match_type == "cross_fields":
        text_fields = [weighted for weighted in fields if weighted.field.type == "text"]
        queries += _cross_fields(leaves, text_fields, text, match_options, tie_breaker)
        fields = [weighted for weighted in fields if weighted.field.type != "text"]
    for field, boost in fields:
        query = match_text(leaves, field, text, match_options, _KINDS_BY_TYPE[match_type])
        if query is not None:
            queries.append(boosted(query, boost))
    return best_of(queries, tie_breaker)


def _cross_fields(
    leaves: Leaves, fields: list[WeightedField], text: str, options: MatchOptions, tie_breaker: float
) -> list[q.Query]:
    """Returns queries in which each word can match in any field, one for each analyzer and path.

    Positions are comparable only among the fields that share an analyzer.
    """
    groups: dict[tuple[int, int], dict[int, list[q.Query]]] = {}
    for field, boost in fields:
        analyzer_id = id(options.analyzer or field.search_analyzer)
        for path_number, path in enumerate(text_paths(field, text, options)):
            for position, terms in path.items():
                group = groups.setdefault((analyzer_id, path_number), {})
                alternatives = group.setdefault(position, [])
                alternatives.extend(boosted(leaves.term(field, term), boost) for term in terms)
    queries = []
    for group in groups.values():
        words: list[q.Query] = [q.DisMax(tuple(word), tie_breaker, blends=True) for word in group.values()]
        queries.append(combine(words, options.operator, options.minimum_should_match))
    return queries
