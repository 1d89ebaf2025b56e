"""Compiles `intervals` and span queries to rules, and to the query for the documents that have their terms."""

from math import prod
from typing import Any

from services.search.engine import query as q
from services.search.errors import PARSING, QUERY_SHARD, SearchError, unsupported
from services.search.mapping.fields import Field
from services.search.options import Options, as_list
from services.search.query import leaves as build
from services.search.query.regexp import parse_flags
from services.search.query.wildcards import wildcard_parts

SPAN_QUERIES = ("span_term", "span_multi", "span_or", "span_near")
_RELATIONS = (
    "containing", "not_containing", "contained_by", "not_contained_by", "overlapping", "not_overlapping", "before",
    "after",
)  # fmt: skip
_PATTERN_KEYS = {"prefix": "prefix", "wildcard": "pattern", "regexp": "pattern", "fuzzy": "term"}


def _alternatives(rule: q.Rule) -> int:
    """Returns an upper bound for the combinations of choices that are evaluated separately."""
    match rule:
        case q.Choice():
            return 1 + sum(_alternatives(each) for each in rule.rules if not _is_one_position(each))
        case q.Sequence():
            return prod(map(_alternatives, rule.rules))
        case q.Relation():
            return _alternatives(rule.source) + _alternatives(rule.other) - 1
    return 1


def _is_one_position(rule: q.Rule) -> bool:
    return isinstance(rule, q.Occurrence) and not rule.skipped


def _candidates(rule: q.Rule) -> q.Query:
    match rule:
        case q.Occurrence(q.Terms(field, values)):
            return q.any_of([q.Term(field, str(each)) for each in values])
        case q.Occurrence():
            return rule.terms
        case q.Choice():
            return q.any_of([*map(_candidates, rule.rules)])
        case q.Sequence():
            return q.Bool(must=tuple(map(_candidates, rule.rules)))
    source = _candidates(rule.source)
    return source if rule.relation.startswith("not_") else q.filtered(source, _candidates(rule.other))


class _Compiler:
    """Compiles the rules of one query, all of which concern one text field."""

    def __init__(self, leaves: build.Leaves) -> None:
        self._leaves = leaves
        self._field: Field | None = None

    def select(self, name: str) -> Field:
        """Returns the field, or a substitute without values if it is unmapped."""
        analyzer = self._leaves.mapping.analysis.default_search_analyzer()
        field = self._leaves.mapping.field(name) or Field(name, "text", f"t:{name}", search_analyzer=analyzer)
        if field.type != "text" or not field.searchable:
            raise SearchError(QUERY_SHARD, f"Cannot run a query on positions of the field [{name}], which is not text")
        if self._field is not None and self._field.name != field.name:
            raise SearchError(QUERY_SHARD, "Clauses must have same field.")
        self._field = field
        return field

    def query(self, rule: q.Rule, *, is_span: bool) -> q.Query:
        assert self._field is not None
        self._leaves.count_clauses(_alternatives(rule))
        return q.Positional(_candidates(rule), self._field.name, rule, is_span)

    def _options(self, body: Any, depth: int) -> Options:
        if depth > build.DEPTH_MAX:
            raise SearchError(PARSING, f"the query is nested more than {build.DEPTH_MAX} levels deep")
        self._leaves.count_clauses()
        return Options(*Options("query", body).only_entry())

    def _pattern(self, field: Field, text: str, options: Options) -> q.Rule:
        """Compiles a `prefix`, `wildcard`, `regexp` or `fuzzy` rule."""
        leaves = self._leaves
        ignore_case = options.name != "fuzzy" and options.flag("case_insensitive")
        if options.name == "fuzzy":
            fuzziness = options.text("fuzziness", "AUTO")
            prefix_length = options.integer("prefix_length", 0)
            match = build.MatchOptions("or", "", fuzziness, prefix_length, options.flag("transpositions", True))
            leaves.fuzzy(field, text, match)  # It enforces the limits.
            edits = build.edit_distance(text, fuzziness) * (len(text) <= build.FUZZY_LENGTH_MAX)
            fuzzy = q.Fuzzy(field.key, text, edits, prefix_length, match.transpositions)
            return q.Occurrence(fuzzy if edits else q.Terms(field.key, [text]))
        if options.name == "regexp":
            terms = leaves.regexp(field, text, parse_flags(options.text("flags", "")), ignore_case=ignore_case)
        else:
            prefix: list[list[str | None]] = [list(text), []]
            parts = wildcard_parts(text) if options.name == "wildcard" else prefix
            terms = leaves.wildcard(field, parts, ignore_case, spans_words=False)
        assert isinstance(terms, q.Terms | q.Wildcard | q.Regexp)
        return q.Occurrence(terms)

    def interval(self, field: Field, body: Any, depth: int) -> q.Rule:
        options = self._options(body, depth)
        rule: q.Rule
        if options.name in _PATTERN_KEYS:
            rule = self._pattern(
                field, self._leaves.normalized(field, options.text(_PATTERN_KEYS[options.name])), options
            )
        elif options.name == "match":
            rule = self._match(field, options)
        elif options.name in ("any_of", "all_of"):
            if not (rules := [self.interval(field, each, depth + 1) for each in as_list(options.get("intervals"))]):
                raise options.error("requires [intervals]")
            rule = q.Choice(rules) if options.name == "any_of" else q.Sequence(rules, *self._arrangement(options))
        else:
            raise unsupported(f"the interval rule [{options.name}]", PARSING)
        if (restriction := options.get("filter")) is not None:
            relation, other = Options("filter", restriction).only_entry()
            if relation not in _RELATIONS:
                raise unsupported(f"the interval filter [{relation}]", PARSING)
            rule = q.Relation(rule, relation, self.interval(field, other, depth + 1))
        options.finish()
        return rule

    def _arrangement(self, options: Options) -> tuple[bool, int]:
        mode = options.choice("mode", ("ordered", "unordered"), "ordered" if options.flag("ordered") else "unordered")
        return mode == "ordered", options.integer("max_gaps", -1, -1)

    def _match(self, field: Field, options: Options) -> q.Rule:
        name = options.text("analyzer", "")
        arrangement = self._arrangement(options)
        match = build.MatchOptions(analyzer=self._leaves.mapping.analysis.analyzer(name) if name else None)
        paths: list[q.Rule] = []
        for positions in self._leaves.paths(field, options.text("query"), match, is_phrase=True):
            self._leaves.count_clauses(sum(map(len, positions.values())))
            words: list[q.Rule] = [
                q.Occurrence(q.Terms(field.key, [*terms]), at - previous - 1 if len(positions) > 1 else 0)
                for previous, (at, terms) in zip([-1, *positions], positions.items(), strict=False)
            ]
            paths.append(q.Sequence(words, *arrangement) if len(words) > 1 else [*words, q.Occurrence(q.NOTHING)][0])
        return paths[0] if len(paths) == 1 else q.Choice(paths)

    def span(self, options: Options, depth: int) -> q.Rule:
        """Compiles a span query, except for its `boost`."""
        if options.name in ("span_or", "span_near"):
            rules = []
            for each in as_list(options.get("clauses")):
                rules.append(self.span(own := self._options(each, depth), depth + 1))
                own.number("boost", 1, 1, 1)
                own.finish()
            if not rules:
                raise options.error("requires [clauses]")
            if options.name == "span_or":
                return q.Choice(rules)
            return q.Sequence(rules, options.flag("in_order", True), options.integer("slop", 0))
        if options.name == "span_multi":
            options = self._options(options.required("match"), depth)
            if options.name not in _PATTERN_KEYS:
                raise unsupported(f"a [{options.name}] query within [span_multi]", PARSING)
        elif options.name != "span_term":
            raise unsupported(f"the span query [{options.name}]", PARSING)
        name, value = options.only_entry()
        field = self.select(name)
        own = Options(options.name, value if isinstance(value, dict) else {"value": value})
        text = own.text("term" if "term" in own.unread else "value")
        rule = (
            self._pattern(field, text, own) if own.name in _PATTERN_KEYS else q.Occurrence(q.Terms(field.key, [text]))
        )
        own.number("boost", 1, 1, 1)
        own.finish()
        return rule


def compile_intervals(leaves: build.Leaves, name: str, options: Options) -> q.Query:
    """Compiles the rule of an `intervals` query on a field."""
    compiler = _Compiler(leaves)
    body = {key: options.get(key) for key in [*options.unread] if key != "boost"}
    return compiler.query(compiler.interval(compiler.select(name), body, 0), is_span=False)


def compile_span(leaves: build.Leaves, options: Options) -> q.Query:
    """Compiles one of `SPAN_QUERIES`."""
    compiler = _Compiler(leaves)
    rule = compiler.span(options, 0)
    return _candidates(rule) if isinstance(rule, q.Occurrence) else compiler.query(rule, is_span=True)
