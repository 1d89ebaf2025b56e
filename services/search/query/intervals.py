"""Compiles `intervals` and span queries to rules, and to the query for the documents that have their terms."""

from typing import Any

from msgspec import Struct

from services.search.engine import query as q
from services.search.errors import PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import Field
from services.search.options import Options, as_list
from services.search.query.field_queries import field_options
from services.search.query.full_text import Path, text_paths
from services.search.query.leaves import Leaves, normalized
from services.search.query.limits import check_depth
from services.search.query.match_options import MatchOptions, edit_distance, read_analyzer
from services.search.query.regexp import parse_flags
from services.search.query.wildcards import parse_wildcard, prefix_pattern

SPAN_QUERIES = ("span_term", "span_multi", "span_or", "span_near")
_RELATIONS = (
    "containing", "not_containing", "contained_by", "not_contained_by", "overlapping", "not_overlapping", "before",
    "after",
)  # fmt: skip
_PATTERN_KEYS = {"prefix": "prefix", "wildcard": "pattern", "regexp": "pattern", "fuzzy": "term"}
"""The option that has the text of each interval rule that matches several terms."""


class _Arrangement(Struct, frozen=True):
    """The order of the parts of an interval, and the positions that may lie between them, or -1 for any number."""

    is_ordered: bool
    gaps_max: int

    def sequence(self, rules: list[q.Rule]) -> q.Rule:
        return q.Sequence(rules, self.is_ordered, self.gaps_max)


def compile_intervals(leaves: Leaves, name: str, options: Options) -> q.Query:
    """Compiles the rule of an `intervals` query on a field."""
    leaves.count_clauses()
    body = {key: options.get(key) for key in list(options.unread) if key != "boost"}
    field = _text_field(leaves, name)
    rule = _interval(leaves, field, body, depth=0)
    return q.Positional(_candidates(rule), field.name, rule, is_span=False)


def compile_span(leaves: Leaves, options: Options) -> q.Query:
    """Compiles one of `SPAN_QUERIES`."""
    compiler = _SpanCompiler(leaves)
    rule = compiler.compile(options, depth=0)
    if isinstance(rule, q.Occurrence):  # The position of a single term does not matter.
        return _candidates(rule)
    assert compiler.field is not None
    return q.Positional(_candidates(rule), compiler.field.name, rule, is_span=True)


def _candidates(rule: q.Rule) -> q.Query:
    """Returns a query for the documents that have the terms of a rule, at any positions."""
    match rule:
        case q.Occurrence(q.Terms(field, values)):
            return q.any_of([q.Term(field, str(value)) for value in values])
        case q.Occurrence():
            return rule.terms
        case q.Choice():
            return q.any_of([_candidates(choice) for choice in rule.rules])
        case q.Sequence():
            return q.Bool(must=tuple(_candidates(part) for part in rule.rules))
    source = _candidates(rule.source)
    if rule.relation.startswith("not_"):
        return source
    return q.filtered(source, _candidates(rule.other))


def _text_field(leaves: Leaves, name: str) -> Field:
    """Returns a text field, or a substitute without values if it is unmapped."""
    if (field := leaves.mapping.field(name)) is None:
        analyzer = leaves.mapping.analysis.default_search_analyzer()
        return Field(name, "text", f"t:{name}", search_analyzer=analyzer)
    if field.type != "text" or not field.searchable:
        raise SearchError(QUERY_SHARD, f"Cannot run a query on positions of the field [{name}], which is not text")
    if not field.has_positions:
        raise SearchError(QUERY_SHARD, f"Cannot create intervals over field [{name}] with no positions indexed")
    return field


def _rule_options(leaves: Leaves, body: Any, depth: int) -> Options:
    """Counts a rule of the form `{KIND: OPTIONS}` as a clause, and returns its options under the name of its kind."""
    check_depth(depth)
    leaves.count_clauses()
    kind, arguments = Options("query", body).only_entry()
    return Options(kind, arguments)


def _pattern(leaves: Leaves, field: Field, text: str, options: Options) -> q.Rule:
    """Compiles a `prefix`, `wildcard`, `regexp` or `fuzzy` rule."""
    if options.name == "fuzzy":
        return _fuzzy(leaves, field, text, options)
    ignore_case = options.flag("case_insensitive")
    if options.name == "regexp":
        flags = parse_flags(options.text("flags", ""))
        terms = leaves.regexp(field, text, flags, ignore_case=ignore_case)
    else:
        pattern = parse_wildcard(text) if options.name == "wildcard" else prefix_pattern(text)
        terms = leaves.wildcard(field, pattern, ignore_case=ignore_case, spans_words=False)
    assert isinstance(terms, q.Terms | q.Wildcard | q.Regexp)
    return q.Occurrence(terms)


def _fuzzy(leaves: Leaves, field: Field, text: str, options: Options) -> q.Rule:
    match_options = MatchOptions(
        fuzziness=options.text("fuzziness", "AUTO"),
        prefix_length=options.integer("prefix_length", 0),
        transpositions=options.flag("transpositions", True),
    )
    leaves.fuzzy(field, text, match_options)  # It counts the term toward the limits.
    edits = edit_distance(text, match_options.fuzziness)
    if edits == 0:
        return q.Occurrence(q.Terms(field.key, [text]))
    return q.Occurrence(q.Fuzzy(field.key, text, edits, match_options.prefix_length, match_options.transpositions))


def _interval(leaves: Leaves, field: Field, body: Any, depth: int) -> q.Rule:
    options = _rule_options(leaves, body, depth)
    kind = options.name
    if kind in _PATTERN_KEYS:
        text = normalized(field, options.text(_PATTERN_KEYS[kind]))
        rule = _pattern(leaves, field, text, options)
    elif kind == "match":
        rule = _match(leaves, field, options)
    elif kind in ("any_of", "all_of"):
        rules = [_interval(leaves, field, inner, depth + 1) for inner in as_list(options.get("intervals"))]
        if not rules:
            raise options.error("requires [intervals]")
        rule = q.Choice(rules) if kind == "any_of" else _read_arrangement(options).sequence(rules)
    else:
        raise unsupported(f"the interval rule [{kind}]", PARSING)

    if (restriction := options.get("filter")) is not None:
        relation, other = Options("filter", restriction).only_entry()
        if relation not in _RELATIONS:
            raise unsupported(f"the interval filter [{relation}]", PARSING)
        rule = q.Relation(rule, relation, _interval(leaves, field, other, depth + 1))
    options.finish()
    return rule


def _read_arrangement(options: Options) -> _Arrangement:
    default_mode = "ordered" if options.flag("ordered") else "unordered"
    mode = options.choice("mode", ("ordered", "unordered"), default_mode)
    return _Arrangement(is_ordered=mode == "ordered", gaps_max=options.integer("max_gaps", -1, -1))


def _match(leaves: Leaves, field: Field, options: Options) -> q.Rule:
    arrangement = _read_arrangement(options)
    match_options = MatchOptions(analyzer=read_analyzer(leaves.mapping, options))
    rules = []
    for path in text_paths(field, options.text("query"), match_options, is_phrase=True):
        leaves.count_clauses(sum(len(terms) for terms in path.values()))
        rules.append(_path_rule(field, path, arrangement))
    return rules[0] if len(rules) == 1 else q.Choice(rules)


def _path_rule(field: Field, path: Path, arrangement: _Arrangement) -> q.Rule:
    if not path:
        return q.Occurrence(q.NOTHING)
    if len(path) == 1:
        [terms] = path.values()
        return q.Occurrence(q.Terms(field.key, list(terms)))
    words: list[q.Rule] = []
    next_position = 0
    for position, terms in path.items():
        words.append(q.Occurrence(q.Terms(field.key, list(terms)), skipped=position - next_position))
        next_position = position + 1
    return arrangement.sequence(words)


class _SpanCompiler:
    """Compiles one span query, all of whose clauses must concern the same text field."""

    def __init__(self, leaves: Leaves) -> None:
        self._leaves = leaves
        self.field: Field | None = None
        """The field of the clauses so far."""

    def compile(self, options: Options, depth: int) -> q.Rule:
        """Compiles a span query, except for its `boost`."""
        match options.name:
            case "span_term":
                return self._leaf(options)
            case "span_multi":
                inner = _rule_options(self._leaves, options.required("match"), depth)
                if inner.name not in _PATTERN_KEYS:
                    raise unsupported(f"a [{inner.name}] query within [span_multi]", PARSING)
                return self._leaf(inner)
            case "span_or":
                return q.Choice(self._clauses(options, depth))
            case "span_near":
                rules = self._clauses(options, depth)
                return q.Sequence(rules, options.flag("in_order", True), options.integer("slop", 0))
        raise unsupported(f"the span query [{options.name}]", PARSING)

    def _clauses(self, options: Options, depth: int) -> list[q.Rule]:
        rules = []
        for body in as_list(options.get("clauses")):
            clause = _rule_options(self._leaves, body, depth)
            rules.append(self.compile(clause, depth + 1))
            _finish_unboosted(clause)
        if not rules:
            raise options.error("requires [clauses]")
        return rules

    def _leaf(self, query: Options) -> q.Rule:
        """Compiles `span_term`, or the query within `span_multi`."""
        name, body = query.only_entry()
        field = _text_field(self._leaves, name)
        if self.field is not None and self.field.name != field.name:
            raise SearchError(QUERY_SHARD, "Clauses must have same field.")
        self.field = field
        options = field_options(query.name, body)
        text = options.text("term" if "term" in options.unread else "value")
        if options.name in _PATTERN_KEYS:
            rule = _pattern(self._leaves, field, text, options)
        else:
            rule = q.Occurrence(q.Terms(field.key, [text]))
        _finish_unboosted(options)
        return rule


def _finish_unboosted(options: Options) -> None:
    """Rejects the unread options of an inner span, except for a `boost` of 1."""
    options.number("boost", 1, 1, 1)
    options.finish()
