"""The messages between the node that coordinates a search and a shard. msgspec encodes all of them."""

from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from services.search.engine.query import Query, Rescore
from services.search.suggest.messages import Entry, Suggester

SCORE = "_score"
ANALYZED_LENGTH_MAX = 1_000_000
"""The default of OpenSearch's `index.highlight.max_analyzed_offset`."""


class SortKey(Struct, frozen=True):
    """One sort criterion. `key` is an index field or `SCORE`. `missing` replaces an absent value if it is not None."""

    key: str
    type: str
    descending: bool
    mode: str = "min"
    """The function that reduces an array to one sort value."""
    missing_first: bool = False
    missing: Any = None
    origins: list[tuple[float, float]] = []
    """The latitudes and longitudes from which the distances of the field's points are measured, in `unit_m` meters."""
    unit_m: float = 1.0
    is_plane: bool = False
    nested: tuple[Query, str] | None = None
    """The query for the nested documents that have the values, and their field that identifies the sorted document."""
    scale: int = 1
    """The factor for the values of an integer field, or the negated divisor. It converts between units of time."""
    format: str = ""


class Highlight(Struct, frozen=True):
    """The highlighting of one field. `fragments` is the maximum number of fragments, or 0 for whole values."""

    field: str
    query: Query
    any_field: bool
    """Whether the terms of the query's clauses on other fields are highlighted too."""
    pre_tag: str
    post_tag: str
    fragment_size: int
    fragments: int
    no_match_size: int
    escape_html: bool
    trim: bool = True
    by_score: bool = False
    length_max: int = ANALYZED_LENGTH_MAX
    """The number of characters of a value that are searched for matches."""
    rejects_longer: bool = False
    """Whether a value above `length_max` is an error."""


class InnerHits(Struct, frozen=True):
    """The nested documents that match `query` and whose field `link` is a hit's `NODE`, or a collapsed group's hits."""

    name: str
    page: "Page"
    query: Query | None = None
    link: str = ""


class Collapse(Struct, frozen=True):
    """Keeps the first hit for each value of the index field `key`. Documents without a value form one group."""

    key: str
    inner_hits: list[InnerHits] = []


class Page(Struct, frozen=True):
    """The order, range and contents of the hits. An empty `sort` means descending score."""

    start: int = 0
    size: int = 10
    sort: list[SortKey] = []
    after: list[Any] | None = None
    """The values of `search_after`, one for each key in `sort`."""
    source: bool = True
    includes: list[str] = []
    excludes: list[str] = []
    fields: list[str] = []
    highlights: list[Highlight] = []
    version: bool = False
    seq_no: bool = False
    primary_term: int = 1
    scores: bool = True
    """Whether the hits have scores."""
    stored_fields: list[str] = []
    """The names in `fields` that only `stored_fields` selects."""
    docvalue_fields: list[str] = []
    """The names in `fields` that only `docvalue_fields` selects."""
    formats: dict[str, list[str]] = {}
    """The date or number formats of the names in `fields`. An empty format is the field's own."""
    named: dict[str, Query] = {}
    """The queries that `matched_queries` reports."""
    named_scores: bool = False
    inner_hits: list[InnerHits] = []
    collapse: Collapse | None = None
    explain: bool = False
    ids: bool = True
    """Whether the hits have `_id`, `_routing` and `_ignored`."""
    whole_source: bool = False
    """Whether the source includes the fields that the mapping's `_source` omits, so that it can be written again."""
    rescore: list[Rescore] = []


class Aggregation(Struct, frozen=True):
    """A compiled aggregation. `options` holds the validated options of its kind."""

    name: str
    kind: str
    key: str = ""
    type: str = ""
    options: dict[str, Any] = {}
    filters: list[tuple[str, Query]] = []
    page: Page | None = None
    children: "list[Aggregation]" = []
    sources: "list[Aggregation]" = []
    meta: dict[str, Any] | None = None

    def without_meta(self) -> "Aggregation":
        return replace(self, meta=None, children=[child.without_meta() for child in self.children])


class Plan(Struct, frozen=True):
    """A compiled search of one index. `post_filter` applies to the hits but not to the aggregations."""

    index: str
    query: Query
    page: Page
    post_filter: Query | None = None
    aggregations: list[Aggregation] = []
    total_max: int | None = 10_000
    """The highest total that the response reports exactly, or None if the response has no total."""
    suggesters: list[Suggester] = []
    groups: list[Any] = []
    """If not empty, the shard returns only the inner hits of these values of `Page.collapse`."""

    def for_peer(self) -> "Plan":
        """Returns the plan without `meta`. Only the coordinator reads it, and MessagePack limits its integers."""
        aggregations = [aggregation.without_meta() for aggregation in self.aggregations]
        return replace(self, aggregations=aggregations)


class Hit(Struct, frozen=True, array_like=True, gc=False):
    """A hit with its sort values and its JSON encoding."""

    values: list[Any]
    json: bytes
    group: Any = None
    """The value of the collapsed field."""


class Hits(Struct, frozen=True):
    """The number of matches in one shard and its first hits. A total above `Plan.total_max` is a lower bound."""

    total: int
    max_score: float | None
    hits: list[Hit]


class Partial(Struct, gc=False):
    """One shard's result for an aggregation or for one of its buckets."""

    count: int = 0
    values: list[Any] = []
    buckets: "list[tuple[Any, Partial]]" = []
    children: "list[Partial]" = []
    hits: Hits | None = None


class ShardResult(Struct, frozen=True):
    """The result of a plan on one shard."""

    hits: Hits
    aggregations: list[Partial] = []
    suggestions: dict[str, list[Entry]] = {}
    groups: list[tuple[Any, list[Hits]]] = []
    """Each value in `Plan.groups`, with the result of each request for inner hits."""
