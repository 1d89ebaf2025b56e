"""The state of a search on its coordinator, with one cursor for each shard."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Any, NamedTuple, cast

from msgspec import Struct
from msgspec.structs import replace

from services.search.catalog.model import Index
from services.search.engine import query as q
from services.search.engine.deadline import timed_out, until_deadline
from services.search.engine.interface import COUNT_NONE, Address, Snapshot
from services.search.errors import SearchError
from services.search.execution.search import ShardSearch
from services.search.mapping.fields import NODE
from services.search.mapping.mapping import Mapping, searched_mapping
from services.search.peers import PointRequest
from services.search.plan import Plan, ShardResult
from services.search.result_size import ResultSize

SHARD_PAGE_BYTES_MIN = 1 << 20
"""The size of the sources below which `Scroll.limit_pages` does not shorten the page of a shard."""


class TimedSnapshot(Struct):
    """A snapshot that checks a deadline before each call. `run_with_deadline` also checks it within a call."""

    snapshot: Snapshot
    now_s: Callable[[], float]
    deadline_s: float = 0.0

    def check(self) -> None:
        """Raises SearchError if the deadline has passed."""
        if self.now_s() > self.deadline_s:
            raise timed_out()

    def __getattr__(self, name: str) -> Any:
        self.check()
        return getattr(self.snapshot, name)

    # Most searches call only the following methods, for which `__getattr__` would be slow.

    def cost(self, query: q.Query) -> float:
        self.check()
        return self.snapshot.cost(query)

    def top(self, query: q.Query, limit: int, count_max: int) -> tuple[int, list[tuple[float, Address]]]:
        self.check()
        return self.snapshot.top(query, limit, count_max)

    def numbers(self, field: str, addresses: list[Address]) -> list[Any]:
        self.check()
        return self.snapshot.numbers(field, addresses)

    def stored(self, addresses: Iterable[Address]) -> Iterator[bytes]:
        now_s = self.now_s
        deadline_s = self.deadline_s
        for stored in self.snapshot.stored(addresses):
            if now_s() > deadline_s:
                raise timed_out()
            yield stored


class OpenShard(NamedTuple):
    """A local snapshot, and the search that reads it."""

    timed: TimedSnapshot
    search: ShardSearch


class Cursor(Struct, eq=False):
    """A search of one shard."""

    key: bytes
    plan: Plan
    mapping: Mapping
    size: ResultSize
    """The size of the current page, which all cursors of a search share."""
    sending: asyncio.Lock
    """The lock for sending a large plan to another node, which they also share."""
    terminate_after: int = 0
    error: SearchError | None = None
    point: PointRequest | None = None
    opened: OpenShard | None = None
    """None if the shard is empty, has failed or was searched on another node."""
    remote_id: str = ""
    """The ID of the snapshot that another node keeps for this search. Invariant: it is empty if `opened` is set."""
    offset: int = 0
    """The number of the shard's hits that earlier pages have returned."""
    source_bytes_max: float = inf
    result: ShardResult | None = None
    """The shard's part of the current page. A scroll drops it between pages."""
    is_terminated: bool = False
    """Whether the shard has more matches than `terminate_after`."""

    def restrict_to_first_matches(self, timed: TimedSnapshot) -> None:
        """Changes the plan so that it sees only the first `terminate_after` matches in indexing order. It blocks."""
        searched_mapping.set(self.mapping)
        snapshot = cast("Snapshot", timed)
        query = self.plan.query
        if self.plan.post_filter is not None:
            query = q.filtered(query, self.plan.post_filter)
        if snapshot.count(query, self.terminate_after) <= self.terminate_after:
            return
        _, first_matches = snapshot.top_by(query, NODE, False, self.terminate_after, COUNT_NONE)
        last_node, _ = first_matches[-1]
        restricted = q.filtered(self.plan.query, q.Range(NODE, None, last_node))
        self.plan = replace(self.plan, query=restricted)
        self.is_terminated = True


class Scroll(Struct, eq=False):
    """The state of a search between its pages. A search that does not scroll has one page."""

    plan: Plan
    """The plan with which the results of the shards are merged."""
    cursors: list[Cursor]
    lock: asyncio.Lock | None = None
    """Held while a page after the first is read. The second page creates it."""
    index_ids: dict[str, int] = {}
    """The IDs of the searched indexes, by name. An index can be deleted, and its name reused, between two pages."""
    filters: dict[str, Any] = {}
    """The alias filter of each searched index, or None."""
    aliases: list[str] = []
    """The aliases that the request named."""
    shard_order: list[bytes] = []
    """The shards of the point in time if the sort ends with `_shard_doc`."""
    request_bytes: int = 0
    """The memory of the request and its plans."""

    def remote_ids(self) -> list[str]:
        """Returns the IDs of the snapshots that other nodes keep for this search."""
        return [cursor.remote_id for cursor in self.cursors if cursor.remote_id]

    def snapshots(self) -> dict[bytes, Snapshot | str]:
        """Returns the local snapshot, or the ID of the remote one, for each shard that is not empty."""
        snapshots: dict[bytes, Snapshot | str] = {}
        for cursor in self.cursors:
            if cursor.opened is not None:
                snapshots[cursor.key] = cursor.opened.timed.snapshot
            elif cursor.remote_id:
                snapshots[cursor.key] = cursor.remote_id
        return snapshots

    def plans_by_index(self) -> dict[str, Plan]:
        return {cursor.plan.index: cursor.plan for cursor in self.cursors}

    def measure_rankings(self) -> int:
        """Returns the estimated memory of the matches that the shards keep for the next pages."""
        return sum(cursor.opened.search.ranking_bytes() for cursor in self.cursors if cursor.opened)

    def release_rankings(self) -> None:
        """Frees the matches that the shards keep. The next page ranks them again."""
        for cursor in self.cursors:
            if cursor.opened:
                cursor.opened.search.release_ranking()

    def limit_pages(self, source_bytes_max: int) -> None:
        """Shortens pages of large documents. Every match is still returned once, but not in order across shards."""
        for cursor in self.cursors:
            cursor.source_bytes_max = max(SHARD_PAGE_BYTES_MIN, source_bytes_max // len(self.cursors))


class SearchScope(Struct):
    """The options of a search that concern its shards. An empty list selects all shards."""

    routing: list[str] = []
    numbers: list[int] = []
    """The shard numbers in `preference`."""
    slice: tuple[int, int] | None = None
    """The number of the slice and the number of slices. A slice consists of whole shards."""
    allowed_keys: set[bytes] | None = None
    """The shards of the point in time, if the search has one."""
    boosts: dict[str, float] | None = None
    terminate_after: int = 0
    allows_expensive: bool = True
    is_scroll: bool = False
    is_write: bool = False
    """Set if the hits will be deleted, rewritten or copied. An error in any index then fails the request."""
    is_exact: bool = False
    """Set for a deletion, which rejects a query that the search would widen by ignoring a part."""
    input_size: ResultSize | None = None
    """Counts the memory of the plans."""
    now_ms: int = 0
    """The value of `now`, which is equal in each compilation of a search."""

    def keys(self, index: Index) -> list[bytes]:
        """Returns the shards of an index that the search reads."""
        keys = index.shard_keys
        if self.routing:
            keys = sorted({index.route(value) for value in until_deadline(self.routing)})
        if self.slice is not None:
            slice_number, slice_count = self.slice
            keys = [key for key in keys if (index.id + shard_number(key)) % slice_count == slice_number]
        if self.allowed_keys is not None:
            keys = [key for key in keys if key in self.allowed_keys]
        if self.numbers:
            keys = [key for key in keys if shard_number(key) in self.numbers]
        return keys


def shard_number(key: bytes) -> int:
    """Returns the number of a shard within its index."""
    return key[-1]
