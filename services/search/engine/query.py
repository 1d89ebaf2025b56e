"""The serializable query tree that a full-text index executes.

A `field` is a key as described in `field_kinds.py`. `Term` and `Phrase` are scored with BM25. Every other leaf has the
score 1. A field without values matches nothing.
"""

import math
from collections.abc import Callable
from itertools import pairwise
from typing import Any, Literal, TypeAlias

from msgspec import Struct

from services.search.engine.field_kinds import ID_KEY
from services.search.engine.score_functions import Function, Similarity
from services.search.engine.term_matching import count_instructions, is_within_edits, matches_wildcard, regexp_matcher
from services.search.mapping.geo import encode_point

Value: TypeAlias = str | int | float
SLOP_GROWTH_MAX = 16
"""The greatest factor by which the slop of a phrase may multiply the positions that tantivy keeps."""
DEFAULT_EXPANSIONS = 50
"""The number of terms to which OpenSearch and tantivy expand the prefix of a phrase by default."""
SCORE_MAX = 3.4028234663852886e38
"""The highest 32-bit float."""
EARTH_RADIUS_M = 6_371_008.7714
_LATITUDE_MARGIN = 1e-6
"""The degrees by which the latitudes of a circle are widened, to cover the rounding of encoded points."""


class _Node(Struct, frozen=True, array_like=True):
    pass


class All(_Node, frozen=True, tag="all"):
    """Matches every document."""


class Term(_Node, frozen=True, tag="term"):
    """Matches one term of a text field."""

    field: str
    value: str


class Terms(_Node, frozen=True, tag="terms"):
    """Matches any of the values. An empty list matches nothing."""

    field: str
    values: list[Value]


class Phrase(_Node, frozen=True, tag="phrase"):
    """Matches two or more terms at the given relative positions. With `prefix`, the last term is a prefix."""

    field: str
    terms: list[tuple[int, str]]
    slop: int = 0
    prefix: bool = False
    expansions: int = DEFAULT_EXPANSIONS
    """The prefix matches at least this many of its terms, in alphabetical order."""

    @property
    def is_contiguous(self) -> bool:
        """Whether tantivy's phrase prefix can express the positions: it has no slop, and ignores a last gap."""
        if self.slop:
            return False
        if len(self.terms) == 2:
            return True
        last_position, _ = self.terms[-1]
        previous_position, _ = self.terms[-2]
        return last_position == previous_position + 1

    @property
    def is_too_sloppy(self) -> bool:
        """Whether tantivy cannot run the phrase. Each inner term can multiply its list of positions by the slop."""
        inner_terms = min(len(self.terms) - 2, SLOP_GROWTH_MAX)  # The bound keeps the power small.
        growth: int = (self.slop + 1) ** inner_terms
        return growth > SLOP_GROWTH_MAX

    def pairs(self) -> "Query":
        """Returns a query for all adjacent terms within the slop. It has similar scores, and more matches."""
        last_pair = len(self.terms) - 2
        distinct = {}
        for number, ((start, first), (end, second)) in enumerate(pairwise(self.terms)):
            gap = end - start
            is_prefix = self.prefix and number == last_pair
            pair = Phrase(self.field, [(0, first), (gap, second)], self.slop, is_prefix, self.expansions)
            distinct[first, second, gap, is_prefix] = pair
        phrases = tuple(distinct.values())
        # Each pair scores two terms. The boost scales their sum to the number of terms in the phrase.
        return Boost(Bool(must=phrases), len(self.terms) / (2 * len(phrases)))


class Range(_Node, frozen=True, tag="range"):
    """Matches values between two bounds. A bound of None is open, so a range without bounds tests for existence."""

    field: str
    lower: Value | None = None
    upper: Value | None = None
    include_lower: bool = True
    include_upper: bool = True

    def contains(self, value: Any) -> bool:
        if self.lower is not None:
            is_above = value >= self.lower if self.include_lower else value > self.lower
            if not is_above:
                return False
        if self.upper is None:
            return True
        is_below: bool = value <= self.upper if self.include_upper else value < self.upper
        return is_below


class Wildcard(_Node, frozen=True, tag="wildcard"):
    """Matches terms that consist of `parts` with any text between them. None in a part matches one character."""

    field: str
    parts: list[list[str | None]]
    ignore_case: bool = False
    """Whether an ASCII letter also matches its other case."""

    def matches(self, term: str) -> bool:
        return matches_wildcard(self.parts, term, self.ignore_case)

    @property
    def instructions(self) -> int:
        """The size of a regular expression whose automaton is as costly. The text before the first `*` is cheap."""
        total = 0
        for part in self.parts[1:]:
            wildcards = 1 + part.count(None)  # The `*` before the part, and each `?` in it.
            total += 3 * wildcards + len(part) // 4  # A wildcard costs much more than a literal character.
        return total


class Fuzzy(_Node, frozen=True, tag="fuzzy"):
    """Matches terms within an edit distance of at most 2 that share the first `prefix_length` characters."""

    field: str
    value: str
    distance: int
    prefix_length: int = 0
    transpositions: bool = True

    def matches(self, term: str) -> bool:
        has_prefix = term.startswith(self.value[: self.prefix_length])
        return has_prefix and is_within_edits(term, self.value, self.distance, self.transpositions)


class Regexp(_Node, frozen=True, tag="regexp"):
    """Matches whole terms. `pattern` has the syntax that Rust's `regex` crate and RE2 have in common."""

    field: str
    pattern: str
    others: tuple[str, ...] = ()
    """Further patterns that the same term must match."""

    def matches(self, term: str) -> bool:
        return all(regexp_matcher(pattern)(term.encode()) for pattern in (self.pattern, *self.others))

    @property
    def instructions(self) -> int:
        """The approximate size of the compiled `pattern`."""
        return count_instructions(self.pattern)


class Bool(_Node, frozen=True, tag="bool"):
    """Matches all of `must` and `filter`, none of `must_not`, and at least `minimum` of `should`."""

    must: "tuple[Query, ...]" = ()
    filter: "tuple[Query, ...]" = ()
    should: "tuple[Query, ...]" = ()
    must_not: "tuple[Query, ...]" = ()
    minimum: int = 0

    @property
    def has_requirement(self) -> bool:
        """Whether a document must match a clause. Otherwise the query starts from all documents."""
        return bool(self.must or self.filter or self.minimum)


class DisMax(_Node, frozen=True, tag="dis_max"):
    """Matches any of the queries. The score is the best score plus `tie_breaker` times the other scores."""

    queries: "tuple[Query, ...]"
    tie_breaker: float = 0.0
    blends: bool = False
    """Whether the queries are one word in several fields, each a `Term` or a `Boost` of one, which are scored with
    blended document frequencies.
    """


class Boost(_Node, frozen=True, tag="boost"):
    """Multiplies the score of a query by `factor`. With `constant`, the score is `factor` itself."""

    query: "Query"
    factor: float
    constant: bool = False


class Marker(Boost, frozen=True, tag="marker"):
    """Changes nothing. Coordinators of release 0.6 wrap some queries in it."""

    factor: float = 1.0


class Computed(_Node, frozen=True):
    """A node that is evaluated on columns, starting from the matches of `query`. It can stand anywhere in a tree."""

    query: "Query"


class Join(Computed, frozen=True, tag="join"):
    """Matches documents whose integer field `target` equals the field `source` of a document that matches `query`."""

    source: str
    target: str
    score_mode: Literal["avg", "sum", "min", "max", "none"] = "none"


class MinScore(Computed, frozen=True, tag="min_score"):
    """Keeps the matches whose score is at least `minimum`, within the precision of a 32-bit float."""

    minimum: float


class Circle(_Node, frozen=True, tag="circle"):
    """The points within a distance on a sphere."""

    latitude: float
    longitude: float
    radius_m: float


class Box(_Node, frozen=True, tag="box"):
    """The points between two parallels and two meridians. If `west` exceeds `east`, it crosses the date line."""

    south: float
    west: float
    north: float
    east: float


class Polygon(_Node, frozen=True, tag="polygon"):
    """The points within a ring of latitudes and longitudes, in an equirectangular projection."""

    points: list[tuple[float, float]]


Shape: TypeAlias = Circle | Box | Polygon


class Within(Computed, frozen=True, tag="within"):
    """Keeps the matches for which a point of `field` lies in `shape`."""

    field: str
    shape: Shape


class BestFuzzy(Computed, frozen=True, tag="best_fuzzy"):
    """Matches the most similar terms of the `Fuzzy` in `query`, and scores them with BM25."""

    terms_max: int


class Completions(Computed, frozen=True, tag="completions"):
    """Matches `query`, a `Wildcard` for a prefix in a text field, and scores its first terms with BM25."""

    field: str
    prefix: str
    expansions: int = DEFAULT_EXPANSIONS
    """The number of terms that OpenSearch would match."""


class Like(Computed, frozen=True, tag="like"):
    """Matches the most characteristic terms of some examples. `query` is not used."""

    groups: list[tuple[list[str], dict[str, int]]]
    """Fields, and the frequency of each term in the examples. A term is searched where most documents have it."""
    documents_min: int
    documents_max: int
    terms_max: int
    boost: float
    minimums: list[int]
    """The number of terms that a document must have, for each number of selected terms."""


class Routed(Computed, frozen=True, tag="routed"):
    """Keeps the matches whose routing value is one of the terms that `values` matches."""

    values: "Unscored"


class Weighted(_Node, frozen=True):
    """A function times a weight, for the documents that match `filter`. A function of None is 1."""

    function: Function | None
    weight: float = 1.0
    filter: "Query | None" = None


class FunctionScore(Computed, frozen=True, tag="function_score"):
    """Combines the functions by `score_mode`, and the result with the score of `query` by `boost_mode`."""

    functions: tuple[Weighted, ...]
    score_mode: str = "multiply"
    boost_mode: str = "multiply"
    max_boost: float = SCORE_MAX
    passes_boost: bool = False
    """Whether an enclosing boost applies to `query` instead of the result, as in OpenSearch's `function_score`."""


class Nearest(Computed, frozen=True, tag="nearest"):
    """Keeps the `k` matches that are most similar and reach `min_score`, or all that reach it if `k` is 0.

    Every match must have a vector. With `parent`, only the best match for each value of that field counts.
    """

    function: Similarity
    k: int
    min_score: float = 0.0
    parent: str = ""


class Rescore(_Node, frozen=True):
    """Combines the weighted scores of the first `window` matches with those of `query`. It is not a query node."""

    query: "Query"
    window: int
    query_weight: float
    weight: float
    mode: str


class Occurrence(_Node, frozen=True, tag="occurrence"):
    """A rule that matches the position of a term, and `skipped` positions before it for removed stop words."""

    terms: Terms | Wildcard | Fuzzy | Regexp
    skipped: int = 0


class Choice(_Node, frozen=True, tag="choice"):
    """A rule that matches where any of `rules` does."""

    rules: "list[Rule]"


class Sequence(_Node, frozen=True, tag="sequence"):
    """A rule that matches all of `rules` with at most `gaps_max` positions between them, or any number if it is -1."""

    rules: "list[Rule]"
    is_ordered: bool
    gaps_max: int


class Relation(_Node, frozen=True, tag="relation"):
    """A rule that keeps the intervals of `source` that have a relation, such as `before`, to one of `other`."""

    source: "Rule"
    relation: str
    other: "Rule"


Rule: TypeAlias = Occurrence | Choice | Sequence | Relation


class Positional(Computed, frozen=True, tag="positional"):
    """Keeps the matches whose text field `name` satisfies a rule or has a phrase. A span keeps its score."""

    name: str
    rule: Rule | Phrase
    is_span: bool


class Resolved(Computed, frozen=True, tag="resolved"):
    """The matches of a computed node in one snapshot, as the arrays of `columns.Matches`. It is never sent."""

    rows: Any
    scores: Any


Unscored: TypeAlias = Terms | Range | Wildcard | Fuzzy | Regexp
Query: TypeAlias = (
    All | Term | Terms | Phrase | Range | Wildcard | Fuzzy | Regexp | Bool | DisMax | Boost | Marker
    | BestFuzzy | Completions | Like | Routed | Positional
    | Join | MinScore | Within | FunctionScore | Nearest | Resolved
)  # fmt: skip
UNSCORED = (All, Terms, Range, Wildcard, Fuzzy, Regexp)
"""The leaves whose score is 1."""
NOTHING = Terms(ID_KEY, [])


def clauses(query: Query) -> tuple[Query, ...]:
    """Returns the direct clauses of a `Bool`, `DisMax` or `Boost`, and none for other nodes."""
    if isinstance(query, Bool):
        return query.must + query.filter + query.should + query.must_not
    if isinstance(query, DisMax):
        return query.queries
    if isinstance(query, Boost):
        return (query.query,)
    return ()


def is_computed(query: Query) -> bool:
    """Returns whether a query contains a `Computed` node."""
    if type(query) is Term or type(query) is Phrase:  # Every search calls this, and these are the most common.
        return False
    return isinstance(query, Computed) or any(map(is_computed, clauses(query)))


def constant_score(query: Query, cost: Callable[[Query], float]) -> float | None:
    """Returns the score that all matches have, or None if their scores can differ. `cost` is that of a snapshot."""
    if type(query) is Term or type(query) is Phrase:
        return None
    if isinstance(query, UNSCORED):
        return 1.0
    if isinstance(query, Boost):
        score = 1.0 if query.constant else constant_score(query.query, cost)
        return None if score is None else score * query.factor
    if not isinstance(query, Bool):
        return None
    if any(map(cost, query.should)):  # An optional clause can match.
        return None
    total = 0.0
    for clause in query.must:
        if (score := constant_score(clause, cost)) is None:
            return None
        total += score
    return total


def within(field: str, shape: Shape) -> Query:
    """Returns the query for the documents that have a point in a shape. Their score is 1."""
    if isinstance(shape, Circle):
        degrees = math.degrees(shape.radius_m / EARTH_RADIUS_M) + _LATITUDE_MARGIN
        latitudes = [max(shape.latitude - degrees, -90), min(shape.latitude + degrees, 90)]
    elif isinstance(shape, Box):
        latitudes = [shape.south, shape.north]
    else:
        latitudes = [latitude for latitude, _ in shape.points]
    # Encoded points are ordered by latitude, so a range selects the band that contains the shape.
    band = Range(field, encode_point(min(latitudes), -180), encode_point(max(latitudes), 180))
    return Boost(Within(band, field, shape), 1, constant=True)


def any_of(queries: list[Query]) -> Query:
    """Returns the disjunction of the queries, which adds their scores."""
    if len(queries) == 1:
        return queries[0]
    if not queries:
        return NOTHING
    return Bool(should=tuple(queries), minimum=1)


def filtered(query: Query, *filters: Query) -> Query:
    """Returns `query` restricted to the documents that match every filter. The scores do not change."""
    return Bool(must=(query,), filter=filters) if filters else query


def negated(query: Query) -> Query:
    """Returns a query for the documents that do not match `query`."""
    return Bool(must_not=(query,))
