"""Builds the queries that analyze a text for one field. The query DSL and the query strings share them."""

from collections.abc import Iterable
from enum import Enum
from itertools import product
from typing import TypeAlias

from msgspec.structs import replace

from services.search.engine import query as q
from services.search.engine.deadline import check_deadline
from services.search.errors import QUERY_SHARD, SearchError
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import MARKS, Field
from services.search.mapping.tokenizers import Token
from services.search.query.combining import best_of, combine
from services.search.query.leaves import STRING_TYPES, Leaves, check_searchable, normalized, with_similarity
from services.search.query.limits import check_text_length
from services.search.query.match_options import NO_FUZZINESS, MatchOptions

Path: TypeAlias = dict[int, list[str]]
"""One reading of a text: the alternative terms at each position."""


class MatchKind(Enum):
    """The way in which the terms of a text must match."""

    WORDS = "words"
    BOOL_PREFIX = "bool_prefix"
    """Like `WORDS`, but the last term is a prefix unless a space or punctuation completes it."""
    ANALYZED_PREFIX = "analyzed_prefix"
    """Like `WORDS`, but the last term is always a prefix."""
    PHRASE = "phrase"
    PHRASE_PREFIX = "phrase_prefix"


_PHRASE_KINDS = (MatchKind.PHRASE, MatchKind.PHRASE_PREFIX)
_PREFIX_KINDS = (MatchKind.BOOL_PREFIX, MatchKind.ANALYZED_PREFIX, MatchKind.PHRASE_PREFIX)


def match_text(
    leaves: Leaves, field: Field, text: str, options: MatchOptions, kind: MatchKind = MatchKind.WORDS
) -> q.Query | None:
    """Returns the query for a text, or None if the analyzer leaves no terms."""
    check_searchable(field)
    if field.type != "text":
        has_query_analyzer = options.analyzer is not None
        if kind is MatchKind.PHRASE_PREFIX and options.lenient:
            return q.NOTHING
        if kind is MatchKind.BOOL_PREFIX and field.type != "keyword" and not has_query_analyzer:
            kind = MatchKind.WORDS  # As in OpenSearch, these types have no prefixes.
        is_analyzed = field.type == "keyword" and has_query_analyzer and kind is MatchKind.WORDS
        if not is_analyzed:
            return _match_whole_value(leaves, field, text, options, kind)

    analyzer = _search_analyzer(field, text, options)
    if kind is MatchKind.BOOL_PREFIX:
        ends_within_word = any(token.end == len(text) for token in analyzer.tokens(text))
        if not ends_within_word:
            kind = MatchKind.WORDS
    if kind is MatchKind.WORDS:
        synonym_groups = analyzer.synonym_groups(text)
        if synonym_groups:
            return _match_synonyms(leaves, field, synonym_groups, options)

    paths = text_paths(field, text, options, is_phrase=kind in _PHRASE_KINDS)
    queries = [_match_path(leaves, field, path, options, kind) for path in paths if path]
    return best_of(queries) if queries else None


def match_analyzed_prefix(leaves: Leaves, field: Field, text: str, options: MatchOptions) -> q.Query | None:
    """Returns the query for `TEXT*` with `analyze_wildcard`. A field without terms fails, as in OpenSearch."""
    if field.type not in STRING_TYPES:
        return leaves.prefix(field, text)
    return match_text(leaves, field, text, options, MatchKind.ANALYZED_PREFIX)


def has_no_terms(field: Field, text: str, options: MatchOptions) -> bool:
    """Returns whether the analyzer that `match_text` would use removes all of a text."""
    is_analyzed = field.type == "text" or (field.type == "keyword" and options.analyzer is not None)
    return is_analyzed and not any(text_paths(field, text, options))


def text_paths(field: Field, text: str, options: MatchOptions, *, is_phrase: bool = False) -> Iterable[Path]:
    """Returns the readings of a text. If several terms must match, each multi-word synonym has its own path."""
    check_deadline()  # A text without terms adds no clause, so nothing else would check it.
    analyzer = _search_analyzer(field, text, options)
    requires_several_terms = is_phrase or options.operator == "and" or options.minimum_should_match
    if requires_several_terms and not analyzer.is_standard:
        return map(_by_position, analyzer.paths(text))
    return [_by_position(analyzer.terms(text))]


def _search_analyzer(field: Field, text: str, options: MatchOptions) -> Analyzer:
    """Returns the analyzer for a query's text. Raises SearchError if the text is too long."""
    check_text_length(text)
    analyzer = options.analyzer or field.search_analyzer
    assert analyzer is not None
    return analyzer


def _by_position(terms: Iterable[tuple[str, int]]) -> Path:
    path: Path = {}
    for term, position in terms:
        path.setdefault(position, []).append(term)
    return path


def _match_whole_value(leaves: Leaves, field: Field, text: str, options: MatchOptions, kind: MatchKind) -> q.Query:
    """Returns the query for a field whose values are not split into words."""
    try:
        if kind in _PREFIX_KINDS:
            return leaves.prefix(field, normalized(field, text))
        return leaves.fuzzy(field, text, options)
    except SearchError as error:
        if options.lenient and error.error_type == QUERY_SHARD:
            return q.NOTHING
        raise


def _match_synonyms(
    leaves: Leaves, field: Field, groups: list[list[list[Token]]], options: MatchOptions
) -> q.Query | None:
    """Returns one clause for each group of synonyms, in which a synonym of several words must match as a whole."""
    uses_phrases = options.synonym_phrases and field.type == "text" and field.has_positions
    all_words = replace(options, operator="and", slop=0)
    clauses: list[q.Query] = []
    for synonyms in groups:
        alternatives = []
        for tokens in synonyms:
            if not tokens:
                continue
            path = _by_position((token.term, token.position) for token in tokens)
            kind = MatchKind.PHRASE if uses_phrases and len(path) > 1 else MatchKind.WORDS
            alternatives.append(_match_path(leaves, field, path, all_words, kind))
        if alternatives:
            clauses.append(q.DisMax(tuple(alternatives), tie_breaker=1.0))
    if not clauses:
        return None
    return combine(clauses, options.operator, options.minimum_should_match)


def _match_path(leaves: Leaves, field: Field, path: Path, options: MatchOptions, kind: MatchKind) -> q.Query:
    """Returns the query for a path that has at least one position."""
    ends_with_prefix = kind in _PREFIX_KINDS
    if kind in _PHRASE_KINDS:
        if len(path) > 1:
            return _phrase(leaves, field, path, options, ends_with_prefix=ends_with_prefix)
        if ends_with_prefix:
            [prefixes] = path.values()
            return _completions(leaves, field, prefixes, options)
        options = replace(options, fuzziness=NO_FUZZINESS)

    clauses = []
    for number, terms in enumerate(path.values(), start=1):
        is_prefix = ends_with_prefix and number == len(path)
        alternatives = []
        for term in terms:
            query = leaves.prefix(field, term) if is_prefix else leaves.fuzzy(field, term, options)
            alternatives.append(query)
        clauses.append(best_of(alternatives))
    return combine(clauses, options.operator, options.minimum_should_match)


def _completions(leaves: Leaves, field: Field, prefixes: list[str], options: MatchOptions) -> q.Query:
    """Returns the query for a phrase prefix of only one word."""
    queries: list[q.Query] = []
    for prefix in prefixes:
        matches = leaves.prefix(field, prefix)
        queries.append(q.Completions(matches, field.key, prefix, options.expansions))
    return q.any_of(queries)


def _phrase(leaves: Leaves, field: Field, path: Path, options: MatchOptions, *, ends_with_prefix: bool) -> q.Query:
    """Returns one phrase for each combination of the alternatives at each position."""
    if not field.has_positions:
        if options.lenient:
            return q.NOTHING
        reason = f"field:[{field.name}] was indexed without position data; cannot run PhraseQuery"
        raise SearchError(QUERY_SHARD, reason)
    combinations = 1
    for terms in path.values():
        combinations *= len(terms)
        leaves.count_clauses(combinations)
    first_position = min(path)
    offsets = [position - first_position for position in path]
    queries: list[q.Query] = []
    for words in product(*path.values()):
        phrase_terms = list(zip(offsets, words, strict=True))
        phrase = q.Phrase(field.key, phrase_terms, options.slop, ends_with_prefix, options.expansions)
        queries.append(_verified(leaves, field, phrase) if options.slop else phrase)
    return with_similarity(field, best_of(queries))


def _verified(leaves: Leaves, field: Field, phrase: q.Phrase) -> q.Query:
    """Adds a check of the documents to a phrase with slop, unless the index finds exactly its matches."""
    if field.analyzer is None or leaves.mapping.fields.get(field.name) is not field:
        return phrase
    words = [term for _, term in phrase.terms]
    if len(words) > 2 or words[0].startswith(words[1]):  # tantivy adds up the distances, and can use a word twice.
        return q.Positional(phrase.pairs(), field.name, phrase, is_span=True)
    if not field.analyzer.is_standard:
        return phrase
    # tantivy leaves only one position between the values of an array.
    is_array = q.Terms(MARKS, [f"many:{field.key}"])
    in_single_value = q.Bool(must=(phrase,), must_not=(is_array,))
    in_array = q.Positional(q.filtered(phrase, is_array), field.name, phrase, is_span=True)
    return q.DisMax((in_single_value, in_array))
