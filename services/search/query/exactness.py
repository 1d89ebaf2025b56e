"""Rejects a deletion whose query can have other matches than in OpenSearch, whatever the documents are.

`services.search.expansion_limits` has the check that depends on the index's terms.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from typing import Any

from services.search.engine import query as q
from services.search.engine.deadline import check_deadline
from services.search.errors import SearchError, approximate
from services.search.mapping.analysis import Analyzer
from services.search.mapping.fields import IGNORED, Field, parse_number
from services.search.mapping.mapping import Mapping
from services.search.mapping.reference_analysis import (
    Approximate,
    can_reorder_parts,
    check_pattern_text,
    reference_terms,
    require_exact_components,
    require_same_synonyms,
)
from services.search.mapping.reference_values import is_approximate_date, is_approximate_format, is_approximate_number
from services.search.options import as_text, glob_matches
from services.search.work_budget import charge_inline

Leaf = q.Term | q.Phrase | q.Terms | q.Range | q.Wildcard | q.Fuzzy | q.Regexp
_APPROXIMATE_OPERATIONS = {
    "wildcard": ("range", "fuzzy", "bool_prefix"),
    "flat_object": ("bool_prefix",),
    "constant_keyword": ("fuzzy",),
    "join": ("fuzzy",),
    "_index": ("fuzzy", "regexp"),
    "_routing": ("fuzzy",),
    "_id": ("range", "fuzzy", "wildcard", "regexp"),
}
"""The queries that OpenSearch rejects or evaluates differently on a type that is searched like `keyword` here."""
_DOC_VALUE_TYPES = (
    "keyword", "wildcard", "ip", "boolean", "date", "date_nanos", "long", "integer", "short", "byte", "unsigned_long",
    "double", "float", "half_float", "scaled_float", "token_count",
)  # fmt: skip
"""The types that OpenSearch searches in their doc values if they have no index."""
_BOUND_LIMITS = {"long": 2**63, "half_float": 65_520, **dict.fromkeys(("integer", "short", "byte"), 2**31)}
_NOW = r"now(?:$|[+-]\d|/[yMwdhHms]\b)"
_DATE_BOUNDS = {"keyword": re.compile(_NOW), "text": re.compile(_NOW + r"|\d{4}(?:[-/]\d|\|\|)|\d{10}")}
"""The bounds that show that a client expects a date field, which OpenSearch might have detected."""
_OTHER_MEANING = re.compile(r"\\u|[^\S \t\n\r]")
"""A Unicode escape, which only Lucene decodes, or a space at which it does not always split."""
_LITERAL = re.compile(r'\\.|"(?>\\.|[^"\\])*+"?', re.DOTALL)
_LOOSE_OPERATOR = re.compile(
    r"\^(?!\d++(?:\.\d++)?(?!\.))|~\d*+\.?+\d*+[^\s)^]|(?:&&|\|\|)[^\s(]|(?<![^\s(:])[<>]=?(?![^\s)])"
)
"""An operator without its operand, or without the space that ends it. Lucene reads it as text, or fails."""
HIDDEN_SUFFIXES = ("._index_prefix", "._index_phrase")
CHECKED_CHARACTERS_MAX = 250_000
"""The total length of the texts that one query may analyze. A text counts once for each analyzer."""
HIDDEN_FIELD_OPTIONS = frozenset(("index_phrases", "index_prefixes"))
"""The options whose hidden subfields add matches in OpenSearch if a pattern of field names selects them."""
_WITH_HIDDEN_FIELDS = HIDDEN_FIELD_OPTIONS | {"completion", "search_as_you_type"}
_CHECK_COST_FACTOR = 20
_SLOP_MAX = 50
"""A greater slop could span the gap between the values of an array, whose size differs slightly in OpenSearch."""
_PLAIN_FLOAT_MIN, _PLAIN_FLOAT_MAX = 1e-3, 1e7
"""The range in which Java writes a number without an exponent."""


def leaves_of(query: q.Query) -> Iterator[Leaf]:
    """Yields the leaves that decide which documents match."""
    if isinstance(query, Leaf):
        yield query
    elif isinstance(query, q.Within):
        yield q.Range(query.field)
    for clause in (query.query,) if isinstance(query, q.Computed) else q.clauses(query):
        yield from leaves_of(clause)


def check_negations(query: q.Query, partial_fields: dict[str, str]) -> None:
    """Rejects the negation of a leaf that can have more matches in OpenSearch. `partial_fields` has causes by key."""
    for clause in query.must_not if isinstance(query, q.Bool) else ():
        for leaf in leaves_of(clause):
            if cause := partial_fields.get(leaf.field):
                raise approximate(f"a negation on the field [{leaf.field[2:]}] and {cause}")
    for clause in (query.query,) if isinstance(query, q.Computed) else q.clauses(query):
        check_negations(clause, partial_fields)


def current_analyzer(mapping: Mapping, analyzer: Analyzer) -> Analyzer:
    """Returns an analyzer as a new index defines it. Raises Approximate if its terms are unknown for any text."""
    try:
        current = mapping.analysis.in_current_format(analyzer)
    except SearchError:
        raise Approximate("an analyzer that only the first index format accepts") from None
    require_exact_components(current)
    if current is not analyzer:
        require_same_synonyms(analyzer, current)
    return current


@contextmanager
def _rejecting(field: Field) -> Iterator[None]:
    try:
        yield
    except Approximate as cause:
        raise approximate(f"the field [{field.name}] with {cause}") from None


def _search_analyzers(mapping: Mapping, field: Field, *, is_phrase: bool) -> list[Analyzer]:
    """Returns the field's search analyzer, and those that OpenSearch can use instead."""
    names = ["default_search", "default_search_quoted"] if is_phrase else ["default_search"]
    if field.names_search_analyzer or "._" in field.name:
        names = names[1:]
    others = [mapping.analysis.analyzer(name) for name in names if mapping.analysis.defines(name)]
    return [field.search_analyzer, *others] if field.search_analyzer else []


class TextCheck:
    """Checks the texts of one query, which is far more costly than analyzing them."""

    def __init__(self, mapping: Mapping) -> None:
        self._mapping = mapping
        self._checked: dict[tuple[object, ...], list[Analyzer]] = {}
        """The analyzers by the text and their object IDs. The references keep the IDs unique."""
        self._characters = 0

    def check(self, field: Field, analyzer: Analyzer | None, text: str, *, is_phrase: bool) -> None:
        """Checks the text for one field. `analyzer` is the query's own."""
        mapping = self._mapping
        analyzers = [analyzer] if analyzer else _search_analyzers(mapping, field, is_phrase=is_phrase)
        if (key := (text, is_phrase, *map(id, analyzers))) in self._checked:
            return
        self._checked[key] = analyzers
        self._characters += len(text)
        if self._characters > CHECKED_CHARACTERS_MAX:
            raise approximate(f"more than {CHECKED_CHARACTERS_MAX} characters of text, which are not checked,")
        check_deadline()
        charge_inline(_CHECK_COST_FACTOR * len(text))
        terms = set(analyzers[0].terms(text))
        with _rejecting(field):
            if any(
                set(reference_terms(current_analyzer(mapping, each), text, is_phrase)) != terms for each in analyzers
            ):
                raise Approximate(f"the text [{text[:100]}], whose terms differ,")


def check_keyword_text(field: Field, text: str) -> None:
    """Checks the text of a full-text query on a `keyword`, which OpenSearch normalizes twice."""
    if field.type == "keyword" and field.analyzer is not None:
        with suppress(ValueError):  # The query reports an invalid value itself.
            if field.convert(normalized := field.convert(text)) != normalized:
                raise approximate(f"the text [{text[:100]}], which the normalizer of [{field.name}] changes again,")


def check_last_prefix(field: Field, analyzer: Analyzer, text: str) -> None:
    """Checks the text of `match_bool_prefix`. In OpenSearch, only a token at its very end is a prefix."""
    if (tokens := analyzer.tokens(text)) and tokens[-1].end < len(text):
        raise approximate(f"a prefix that does not end the text [{text[:100]}] in the field [{field.name}]")


def check_normalization(mapping: Mapping, field: Field, text: str, own: Analyzer | None) -> None:
    """Checks a pattern, a fuzzy term or a bound, to which only some filters apply. `own` is the query's analyzer."""
    analyzers = _search_analyzers(mapping, field, is_phrase=False)
    check_values(mapping, field, [text])
    with _rejecting(field):
        forms = {current_analyzer(mapping, each).normalize(text) for each in analyzers}
        for each in analyzers or filter(None, [field.analyzer]):
            check_pattern_text(each, text)
        if len(forms) > 1:
            raise Approximate("the analyzer [default_search]")
        if own is not None:  # The operator and the field's type decide whether OpenSearch applies it.
            if (forms or {field.analyzer.normalize(text) if field.analyzer else text}) != {own.normalize(text)}:
                raise Approximate(f"an [analyzer] that normalizes [{text[:100]}] differently")
            analyzers.append(current_analyzer(mapping, own))
        if any(each.definition.get("type") == "fingerprint" and each.normalize(text) != text for each in analyzers):
            raise Approximate("the analyzer [fingerprint], which OpenSearch does not apply to a pattern,")


def check_literal_part(part: str, normalized: str) -> None:
    """Checks a part of a wildcard pattern, which selects far more without its spaces or all its characters."""
    if not normalized or (part != part.strip() and normalized == normalized.strip()):
        raise approximate(f"a pattern whose part [{part[:100]}] the normalizer trims or removes")


def check_query_string(text: str) -> None:
    """Checks the syntax of a `query_string` query."""
    found = _OTHER_MEANING.search(text.replace("\\\\", "")) or _LOOSE_OPERATOR.search(_LITERAL.sub("x", text))
    if found:
        raise approximate(f"a query string with {found[0][:100]!a}")
    for left, right in pairwise(_LITERAL.sub("x", text).split()):
        # For Lucene, a comparison without a field or a sign is a plain word, which it joins to its neighbors.
        is_joined = right[0] in "<>" or left.rpartition("(")[2].startswith(("<", ">"))
        if is_joined and {left, right}.isdisjoint(("AND", "OR", "&&", "||")) and not left.endswith(":"):
            raise approximate(f"a query string with [{left[:100]} {right[:100]}], without AND or OR between them,")


def check_numbers(field: Field, values: Iterable[Any]) -> None:
    """Checks the JSON numbers of a query that are compared as text."""
    is_textual = field.type in ("text", "keyword") or field.type.startswith("date")
    for value in values if is_textual else ():
        if isinstance(value, float) and value and not _PLAIN_FLOAT_MIN <= abs(value) < _PLAIN_FLOAT_MAX:
            raise approximate(f"the number {value} instead of a string in the field [{field.name}]")


def _is_approximate_value(field: Field, value: Any) -> bool:
    if field.type == "ip":
        address, slash, length = as_text(value).partition("/")
        return bool(slash) and ("." in length or (":" in address and "." in address) or "::ffff:" in address.lower())
    return field.type == "rank_feature" or is_approximate_number(field, value)


def check_operation(field: Field, operation: str, text: str = "x", *, ignore_case: bool = False) -> None:
    """Checks a query other than one for an exact value. `text` has the literal characters of its pattern or term."""
    kind = field.declared_type or field.name  # A metadata field has no declared type.
    if operation in _APPROXIMATE_OPERATIONS.get(kind, ()) or (operation == "phrase_prefix" and field.type != "text"):
        cause = f"the type [{kind}]"
    elif not text and (ignore_case or operation == "fuzzy"):
        cause = "an empty value"
    elif kind == "wildcard" and (ignore_case or not {*"*?\\"}.isdisjoint(text)):
        cause = "the type [wildcard], and [case_insensitive] or an escaped character,"
    elif ignore_case and "index" in field.hints:
        cause = "[index: false] and [case_insensitive]"
    elif operation == "phrase" and "index_options" in field.hints:
        cause = "[index_options] that omit positions"
    else:
        return
    raise approximate(f"a [{operation}] query on the field [{field.name}] with {cause}")


def check_phrase(field: Field, positions: list[int], slop: int, own: Analyzer | None) -> None:
    """Checks a phrase of several terms. `own` is the query's analyzer."""
    check_operation(field, "phrase")
    analyzers = filter(None, (field.analyzer, own or field.search_analyzer))
    if "index_phrases" in field.hints and not all(each.is_standard for each in analyzers):
        # OpenSearch searches word pairs, which include the positions of removed words.
        raise approximate(f"a phrase on the field [{field.name}], which has [index_phrases] and another analyzer,")
    if field.analyzer and can_reorder_parts(field.analyzer):
        raise approximate(f"a phrase on the field [{field.name}], whose [word_delimiter] follows a change of length,")
    if slop > _SLOP_MAX:
        raise approximate(f"a [slop] of more than {_SLOP_MAX}")
    if slop + max(positions) - min(positions) + 1 - len(positions) > _SLOP_MAX:
        raise approximate(f"a phrase whose stop words and [slop] together exceed {_SLOP_MAX}")
    if field.analyzer and field.analyzer.is_standard:  # The index leaves one position between the values of an array.
        if slop:
            raise approximate(f"[slop] on the field [{field.name}], which has the [standard] analyzer,")
        if max(positions) - min(positions) >= len(positions):
            raise approximate(f"a phrase with stop words on the field [{field.name}], which indexes them,")


def is_unindexed(field: Field) -> bool:
    """Returns whether `index` or `doc_values` disables some queries on a field in OpenSearch."""
    if field.declared_type == "token_count" and "doc_values" in field.hints:
        return True
    has_doc_values = "doc_values" not in field.hints and field.declared_type in _DOC_VALUE_TYPES
    return "index" in field.hints and not has_doc_values and field.key[0] != "-"


def check_indexed(field: Field) -> None:
    """Rejects a field that `is_unindexed`. Depending on the query, OpenSearch searches it, skips it or fails."""
    if is_unindexed(field):
        option = "index" if "index" in field.hints else "doc_values"
        raise approximate(f"the field [{field.name}] of type [{field.declared_type}] with [{option}: false]")


def check_named_field(field: Field) -> None:
    """Checks a field that a query names. A lenient query would otherwise treat an unsupported one as empty."""
    check_indexed(field)
    if field.type == "completion":
        raise approximate(f"a query on the [completion] field [{field.name}]")


def check_existence(field: Field) -> None:
    """Checks a field that a test for existence selects. OpenSearch records a value that is only stored, or empty."""
    if field.is_stored or field.type in ("geo_point", "rank_feature"):
        check_indexed(field)
    if field.type == "binary" and field.is_stored and "index" in field.hints:
        raise approximate(f"an [exists] query on the stored field [{field.name}] with [index: false]")
    if field.type == "geo_point" and "doc_values" in field.hints:
        raise approximate(f"an [exists] query on the [geo_point] field [{field.name}] with [doc_values: false]")


def check_exists(mapping: Mapping, name: str) -> None:
    """Checks a test for existence. OpenSearch fails if a pattern selects a hidden field."""
    if not name.strip("."):
        raise approximate(f"an [exists] query on [{name}]")
    if "*" in name or name in mapping.objects:
        fields = mapping.matching(name if "*" in name else f"{name}.*")
        if name.startswith(("*", "_")) or any(each.declared_type == "search_as_you_type" for each in fields):
            raise approximate(f"an [exists] query on [{name}]")


def check_field_pattern(mapping: Mapping, pattern: str, accepted: frozenset[str]) -> None:
    """Checks the fields that a pattern selects. In OpenSearch, it can also select their hidden subfields.

    The hidden subfields of the `accepted` options pass if the pattern also selects their field.
    """
    selected = {field.name for field in mapping.matching(pattern)}
    for field in mapping.fields.values():
        hints = (field.hints | {field.declared_type}) & _WITH_HIDDEN_FIELDS
        if field.name in selected:
            hints -= accepted
        elif hints and not any(glob_matches(pattern, field.name + each) for each in HIDDEN_SUFFIXES):
            continue
        if hints:
            raise approximate(f"the pattern [{pattern}], which selects the field [{field.name}] with [{min(hints)}],")


def check_values(mapping: Mapping, field: Field, values: list[Any]) -> None:
    """Checks the exact values of a query."""
    check_numbers(field, values)
    if field.name == "_id" and "" in values:
        raise approximate("an empty [_id]")
    for value in values:
        if _is_approximate_value(field.bound or field, value):
            raise approximate(f"the value [{value}] in the field [{field.name}] of type [{field.declared_type}]")
    if field.declared_type == "wildcard" and (field.analyzer or "" in values or "\\" in str(values)):
        raise approximate(f"the [wildcard] field [{field.name}] with a normalizer, an empty value or a backslash")
    if field.type == "keyword" and field.analyzer is not None:
        with _rejecting(field):
            for text in map(as_text, values):
                terms = reference_terms(current_analyzer(mapping, field.analyzer), text)
                if [term for term, _ in terms] != [field.convert(text)]:
                    raise Approximate(f"the value [{text[:100]}], whose normalized form differs,")


def _is_invalid_bound(field: Field, value: Any) -> bool:
    with suppress(ValueError):
        if limit := _BOUND_LIMITS.get(field.type):
            return not -limit <= parse_number(value) < limit
    return field.type == "boolean" and value == ""


def check_bounds(mapping: Mapping, field: Field, bounds: dict[str, Any], date_format: str, zone: str) -> None:
    """Checks the bounds of a range, or the value that a date must have."""
    check_operation(field, "range")
    check_values(mapping, field, [*bounds.values()])
    for value in bounds.values():
        if _is_invalid_bound(field.bound or field, value):
            raise approximate(f"the bound [{value}], which the type of the field [{field.name}] cannot hold,")
        pattern = _DATE_BOUNDS.get(field.type)
        if pattern and (pattern.match(as_text(value)) or (field.type == "text" and (date_format or zone))):
            raise approximate(f"the bound [{value}], which resembles a date, in the {field.type} field [{field.name}]")
    if (own := field.bound or field).type.startswith("date"):
        for value in bounds.values():
            if is_approximate_date(as_text(value), date_format or own.format, zone):
                raise approximate(f"the date [{value}] in the field [{field.name}]")


def _is_verified_in_source(field: Field, leaf: Leaf) -> bool:
    """Returns whether OpenSearch can compare each candidate of a leaf with the root document's `_source`."""
    if field.declared_type == "wildcard":
        return "doc_values" in field.hints
    return field.declared_type == "match_only_text" and not isinstance(leaf, q.Term | q.Terms)


def _is_in_source(mapping: Mapping, field: Field) -> bool:
    """Returns whether OpenSearch finds all values of a field in the root document's `_source`.

    For a name with a dot, it misses values in a document that has both objects and dotted keys.
    """
    is_copied = field.name in mapping.copy_targets
    return not ("." in field.name or mapping.filters_source or is_copied or field.null_value is not None)


def check_leaves(mapping: Mapping, query: q.Query) -> None:
    """Checks how the fields of a compiled query are indexed."""
    for leaf in leaves_of(query):
        if leaf.field == IGNORED and "_ignored" not in mapping.fields:
            raise approximate("the field [_ignored]")
        if (field := mapping.fields.get(leaf.field[2:].partition("..")[0])) is not None:
            check_indexed(field)
            if field.constant is not None and mapping.has_nested:  # In OpenSearch, all levels have the value.
                raise approximate(f"the [constant_keyword] field [{field.name}] in an index with nested objects")
            if _is_verified_in_source(field, leaf) and not _is_in_source(mapping, field):
                raise approximate(f"the [{field.declared_type}] field [{field.name}], which [_source] may not verify,")
            if (parent := mapping.fields.get(field.name.rpartition(".")[0])) and parent.type == "geo_point":
                raise approximate(f"the multi-field [{field.name}] of a [geo_point]")
            if is_approximate_format(field.format):
                raise approximate(f"the field [{field.name}] with the date format [{field.format}]")
            with _rejecting(field):
                for analyzer in filter(None, (field.analyzer, field.counted)):
                    current_analyzer(mapping, analyzer)
