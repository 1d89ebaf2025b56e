"""Cases with random mappings of several fields, and random queries that combine options and syntax."""

from random import Random
from typing import Any

from tests.conformance.search.matching.cases import Case

DOCUMENTS, QUERIES = 12, 150
_TEXTS = ["foo", "Foo", "foo bar", "bar foo 5", "the bar", "5", "", "true", "1.1.1.1", "foo-bar baz"]
_NUMBERS, _DECIMALS = [5, 7, -1, 0], [5, 5.5, 0]
_DATES = ["2024-01-05", "2024-02-07T10:00:00Z"]
_VALUES: dict[str, list[Any]] = {
    **dict.fromkeys(("keyword", "text", "wildcard", "match_only_text", "search_as_you_type"), _TEXTS),
    **dict.fromkeys(("long", "byte"), _NUMBERS),
    **dict.fromkeys(("float", "half_float", "scaled_float"), _DECIMALS),
    **dict.fromkeys(("unsigned_long", "rank_feature"), _NUMBERS[:2]),
    **dict.fromkeys(("date", "date_nanos"), _DATES),
    "boolean": [True, False],
    "ip": ["1.1.1.1", "::1"],
    "token_count": ["a b c d e", "a"],
    "constant_keyword": ["foo"],
    "completion": ["foo"],
    "integer_range": [{"gte": 5, "lte": 6}, {"gte": 7}],
    "date_range": [{"gte": _DATES[0], "lte": _DATES[1]}],
    "ip_range": ["1.1.1.0/24"],
    "geo_point": ["1,1"],
    "flat_object": [{"a": "foo"}, {"b": "5", "c": {"d": "foo bar"}}],
    "binary": ["Zm9v"],
}
_REQUIRED = {
    "scaled_float": {"scaling_factor": 10},
    "token_count": {"analyzer": "standard"},
    "constant_keyword": {"value": "foo"},
}
_COMMON_TYPES = ["keyword", "text"] * 6
_WORDS = ["foo", "bar", "Foo", "5", "7", "5.5", "0", "true", "2024-01-05", "2024", "1.1.1.1", "the", "zzz", "foo-bar"]
_PHRASES = [*_WORDS, "foo bar", "bar foo", "5 7", "foo 5", "the bar", "foo ba"]
_INSERTIONS = [*' ()"*?~^:\\/+-!<>=|&[]{}\t', '""', "()", "~2", " && ", " || ", " NOT ", " <7", " >5 ", " the ", " TO "]
_TOKENS = [
    *_INSERTIONS, *_WORDS, *_WORDS, "a:", "b:", "a:", "b :", "*:", "_exists_:", "AND", "OR", "NOT", "TO", "&&", "||",
    "(foo)", "(foo bar)", '"foo"', '"foo bar"', "~0", "~1", "~0.5", "^2", "^0", "^.5", ">=", "<=", "[bar TO foo]",
    '{"foo" TO *]', '["foo\\\\" TO "z"]', "[5 7]", "[5 TO TO]", "/fo+/", "//", "\\ ", "\\*", "\\\\", '\\"',
    ",", ".", "'", "\n", "\r", "\f", "\0", "\u00a0", "\u3000", "@", "#",
]  # fmt: skip
_ODD_VALUES = [
    None,
    "",
    " ",
    [],
    {},
    [None],
    [""],
    ["foo"],
    True,
    False,
    0,
    1.0,
    0.5,
    -1,
    "1.0",
    "true",
    "5 ",
    "+5",
    "*",
]
_PATHS = ("a", "b", "o.c", "o.d", "n.e")
_NAMES = [*_PATHS, *_PATHS, "alias", "copy", "a.k", "o.c.k", "o", "n", "none", "_id"]
_FIELD_LISTS = [["*"], ["o.*"], ["o.*", "a"], ["a*"], ["*", "a^2"], ["a", "b"], ["alias", "o.c"], ["n.*"], ["none"]]
_SETTINGS = [
    {"query.default_field": ["a", "b"]}, {"query.default_field": "b"}, {"query.default_field": ["o.*"]},
    {"query.default_field": ["*", "a"]}, {"query.default_field": "none"}, {"query_string.lenient": True},
]  # fmt: skip
_ROOT_OPTIONS = [{"_source": {"excludes": ["o.*"]}}, {"dynamic": False}]
_MATCH_OPTIONS = [
    {"operator": "and"}, {"zero_terms_query": "all"}, {"minimum_should_match": 2}, {"fuzziness": 1}, {"lenient": True},
    {"lenient": False}, {"analyzer": "whitespace"}, {"analyzer": "keyword"},
]  # fmt: skip
_STRING_OPTIONS = [
    {"default_operator": "and"}, {"default_operator": "and"}, {"analyze_wildcard": True}, {"lenient": True},
    {"lenient": False}, {"minimum_should_match": 2}, {"minimum_should_match": "100%"}, {"analyzer": "whitespace"},
]  # fmt: skip


class _Generator:
    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self._choice = self._random.choice

    def _some(self, options: list[Any], probability: float) -> dict[str, Any]:
        """Returns the union of a few of the dictionaries."""
        chosen: dict[str, Any] = {}
        while self._random.random() < probability:
            chosen |= self._choice(options)
        return chosen

    def field(self, path: str) -> dict[str, Any]:
        kind = self._choice([*_VALUES, *_COMMON_TYPES])
        options: list[Any] = [{}]
        if kind not in ("flat_object", "constant_keyword", "completion", "rank_feature", "binary"):
            options += [{"index": False}, {"store": True}]
        if kind in ("keyword", "wildcard", "long", "float", "date", "boolean", "ip"):
            options += [{"doc_values": False}, {"null_value": _VALUES[kind][0]}]
        if kind in ("keyword", "wildcard"):
            options += [{"normalizer": "lowercase"}, {"ignore_above": 3}]
        if kind == "text":
            options += [{"analyzer": "english"}, {"analyzer": "keyword"}, {"search_analyzer": "simple"}]
            options += [{"index_options": "docs"}, {"norms": False}, {"index_phrases": True}, {"index_prefixes": {}}]
        if kind in ("keyword", "text", "long") and path != "n.e":
            options += [{"copy_to": "copy"}, {"fields": {"k": {"type": self._choice(["keyword", "text", "wildcard"])}}}]
        return {"type": kind, **_REQUIRED.get(kind, {}), **self._some(options, 0.4)}

    def value(self, kind: str) -> Any:
        one, other = self._choice(_VALUES[kind]), self._choice(_VALUES[kind])
        return self._choice([None, one, one, [one, other]]) if kind != "constant_keyword" else one

    def _fields(self) -> dict[str, Any]:
        return self._choice([{}, {"fields": self._choice(_FIELD_LISTS)}, {"fields": [self._choice(_NAMES)]}])

    def _clause(self, *, is_simple: bool, depth: int = 0) -> str:
        word = self._choice(_WORDS)
        terms = [word] * 6 + [f'"{self._choice(_PHRASES)}"', f"{word[:2]}*", f"{word}~1", "*", "&"]
        if not is_simple:
            terms += [f"[{word} TO *]", f"{{* TO {word}]", f">={word}", "/fo./", "f?o", "*oo", f"{word}^2", "[* TO *]"]
        term = self._choice(terms)
        if depth < 2 and self._random.random() < 0.12:
            term = f"({self._text(is_simple=is_simple, depth=depth + 1)})"
        name = self._choice([self._choice(_NAMES)] * 4 + ["*", r"o.\*"])
        if not is_simple and self._random.random() < 0.3:
            term = f"_exists_:{name}" if self._random.random() < 0.1 else f"{name}:{term}"
        return self._choice(["", "", "", "", "-", "+", "" if is_simple else "NOT "]) + term

    def _text(self, *, is_simple: bool, depth: int = 0) -> str:
        if not depth and self._random.random() < 0.2:
            tokens = self._random.choices(_TOKENS, k=self._random.randint(1, 6))
            return "".join(each + self._choice(["", " "]) for each in tokens)
        separators = [" ", " ", " + ", " | "] if is_simple else [" ", " ", " ", " AND ", " OR "]
        text = self._clause(is_simple=is_simple, depth=depth)
        for _ in range(self._choice([0, 0, 1, 2, 3])):
            text += self._choice(separators) + self._clause(is_simple=is_simple, depth=depth)
        while self._random.random() < 0.25:
            at = self._random.randint(0, len(text))
            text = text[:at] + self._choice(_INSERTIONS) + text[at + self._choice([0, 0, 1]) :]
        return text

    def _leaf(self) -> Any:
        choice, name, word, phrase = self._choice, self._choice(_NAMES), self._choice(_WORDS), self._choice(_PHRASES)
        case = choice([{}, {}, {"case_insensitive": True}])
        bounds = {each: choice([word, 5]) for each in choice([["gt"], ["gte"], ["lt"], ["lte"], ["gte", "lte"]])}
        kind = choice(["best_fields", "most_fields", "cross_fields", "phrase", "phrase_prefix", "bool_prefix"])
        fields = choice([self._fields(), {"default_field": choice([name, "*", "o.*"])}])
        query_string = {"query": self._text(is_simple=False), **fields, **self._some(_STRING_OPTIONS, 0.4)}
        simple = {"query": self._text(is_simple=True), **self._fields(), **self._some(_STRING_OPTIONS, 0.4)}
        match = {"query": phrase, **self._some(_MATCH_OPTIONS, 0.4)}
        return choice([
            {"term": {name: {"value": word, **case}}}, {"terms": {name: [word, choice(_WORDS)]}},
            {"range": {name: bounds}}, {"exists": {"field": choice([name, name, "o.*"])}},
            {"prefix": {name: {"value": word[:2], **case}}}, {"fuzzy": {name: word}},
            {"wildcard": {name: {"value": choice(["f*", "*oo", "f?o", "*", word]), **case}}},
            {"regexp": {name: {"value": choice(["f.*", ".*", word]), **case}}},
            {choice(["match_phrase", "match_phrase_prefix", "match_bool_prefix"]): {name: phrase}},
            *[{"match": {name: match}}, {"multi_match": {**match, **self._fields(), "type": kind}}] * 2,
            *[{"query_string": query_string}] * 7, *[{"simple_query_string": simple}] * 3,
        ])  # fmt: skip

    def _with_odd_value(self, value: Any) -> Any:
        """Returns a copy in which one part has an unusual JSON value."""
        if not value or not isinstance(value, dict | list) or self._random.random() < 0.15:
            return self._choice(_ODD_VALUES)
        copy: Any = value.copy()
        key = self._choice([*(value if isinstance(value, dict) else range(len(value)))])
        copy[key] = self._with_odd_value(copy[key])
        return copy

    def query(self) -> Any:
        leaf, occurrences = self._leaf(), self._random.sample(["must", "should", "filter", "must_not"], 2)
        compound = {"bool": dict(zip(occurrences, (leaf, self._leaf()), strict=True))}
        query = self._choice([leaf] * 8 + [{"nested": {"path": "n", "query": leaf}}, compound])
        is_odd = self._random.random() < 0.15
        return {kind: self._with_odd_value(body) for kind, body in query.items()} if is_odd else query

    def case(self, name: str) -> Case:
        a, b, c, d, e = fields = [self.field(path) for path in _PATHS]
        properties = {
            "a": a, "b": b, "alias": {"type": "alias", "path": "b"}, "o": {"properties": {"c": c, "d": d}},
            "n": {"type": "nested", "properties": {"e": e}},
            "copy": {"type": self._choice(["text", "keyword", "match_only_text", "wildcard"])},
        }  # fmt: skip
        mappings = {"properties": properties, **self._some(_ROOT_OPTIONS, 0.2)}
        sources: list[Any] = [{}]
        for _ in range(DOCUMENTS):
            a, b, c, d, e = (self.value(each["type"]) for each in fields)
            sources.append({"a": a, "b": b, "o": {"c": c, "d": d}, "n": [{"e": e}]})
        definition = {"settings": self._some(_SETTINGS, 0.3), "mappings": mappings}
        return Case(name, definition, sources, [self.query() for _ in range(QUERIES)])


def random_case(seed: int) -> Case:
    """Returns the case of a seed. Either implementation can reject its definition."""
    return _Generator(seed).case(f"seed {seed}")
