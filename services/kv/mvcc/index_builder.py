"""Bulk-loads the key index from records at startup, instead of inserting them one at a time.

Records are sorted by key in runs, and the trees are built from the merged runs at the end.
"""

import asyncio
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain, compress
from operator import attrgetter
from typing import NamedTuple

import msgspec

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeResponse
from services.kv.mvcc.history import KeyHistory
from services.kv.mvcc.revision import main_revision
from services.kv.mvcc.store import MvccStore
from services.kv.mvcc.wire import RANGE_RESPONSE_KVS, encode_repeated
from structures.btree import BTreeBuilder

RUN_ROWS = 2000
"""The number of buffered rows at which they are sorted into a run."""
PART_KEYS = 8000
"""Approximate number of keys merged between yields to the event loop."""
SAMPLED_KEYS = 50
"""The sampling interval, in keys, of each sorted run. The samples divide the merge into key ranges."""
SLICE_ROWS_MAX = 500
"""The maximum rows indexed between yields to the event loop: about a millisecond of work."""
SLICE_BYTES_MAX = 256 << 10
"""The maximum bytes of records that are processed between two yields to the event loop."""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[bytes]).decode
_attributes = attrgetter("key", "create_revision", "version", "lease")


class IndexRows(NamedTuple):
    """Records as equal-length columns: their engine keys, and the attributes that the index stores.

    Rows are in engine key order or, after `sorted_by_key`, in user key order.
    """

    names: list[bytes]
    keys: list[bytes]
    create_revisions: list[int]
    versions: list[int]
    leases: list[int]

    @staticmethod
    def from_records(names: list[bytes], records: list[bytes]) -> "IndexRows":
        """Extracts rows from one or more serialized KeyValues. Raises DecodeError."""
        # Parse them as a RangeResponse, which takes one call for all of them.
        pairs = RangeResponse.FromString(encode_repeated(RANGE_RESPONSE_KVS, records)).kvs
        columns = zip(*map(_attributes, pairs), strict=True)
        return IndexRows(names, *map(list, columns))

    def extend(self, rows: "IndexRows") -> None:
        self.names.extend(rows.names)
        self.keys.extend(rows.keys)
        self.create_revisions.extend(rows.create_revisions)
        self.versions.extend(rows.versions)
        self.leases.extend(rows.leases)

    def sorted_by_key(self) -> tuple["IndexRows", list[int]]:
        """Returns the rows stably sorted by user key, and the new position of each original row."""
        order = sorted(range(len(self.keys)), key=self.keys.__getitem__)
        places = [0] * len(order)
        for place, position in enumerate(order):
            places[position] = place
        rows = IndexRows(
            [self.names[position] for position in order],
            [self.keys[position] for position in order],
            [self.create_revisions[position] for position in order],
            [self.versions[position] for position in order],
            [self.leases[position] for position in order],
        )
        return rows, places


def batch_records(items: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Splits key-value pairs into small batches, and yields each batch as a list of keys and a list of values."""
    names: list[bytes] = []
    values: list[bytes] = []
    size = 0
    for name, value in items:
        names.append(name)
        values.append(value)
        size += len(value)
        if len(names) == SLICE_ROWS_MAX or size >= SLICE_BYTES_MAX:
            yield names, values
            names = []
            values = []
            size = 0
    if names:
        yield names, values


class KeyIndexBuilder:
    """Builds the index of an empty store from rows in revision order.

    Keys and histories are scattered in memory, and fetching one takes longer than comparing it. Keys are therefore
    sorted in runs while they are still cached, and the runs are merged part by part, so that a part stays in the CPU
    cache from its first comparison until it is in the tree.
    """

    def __init__(self) -> None:
        self._rows = IndexRows([], [], [], [], [])
        self._runs: list[tuple[list[bytes], list[KeyHistory]]] = []
        """The finished runs: sorted keys and their histories. A key may appear in several runs."""
        self._leased: dict[bytes, None] = {}
        self._any_deleted = False
        self._last_name = b""
        """The greatest engine key added so far; empty before the first row."""

    def add(self, rows: IndexRows) -> None:
        """Adds the next batch of records to the key index. Raises ValueError if any is out of order or has no key."""
        if min(rows.names) <= self._last_name or not all(rows.keys):
            raise ValueError("records out of order, or without a key")
        self._last_name = max(rows.names)
        # The version of a deletion is 0.
        self._any_deleted = self._any_deleted or 0 in rows.versions
        if any(rows.leases):
            self._leased.update((key, None) for key, lease in zip(rows.keys, rows.leases, strict=True) if lease)
        if len(rows.names) >= RUN_ROWS:
            # A large batch is usually sorted already, so make it a run of its own.
            self._flush_sorted_run()
        self._rows.extend(rows)
        if len(self._rows.names) >= RUN_ROWS:
            self._flush_sorted_run()

    def _flush_sorted_run(self) -> None:
        rows, self._rows = self._rows, IndexRows([], [], [], [], [])
        if not rows.keys:
            return
        if rows.keys != sorted(rows.keys):
            rows, _ = rows.sorted_by_key()
            # Copy the keys so that they are contiguous in memory, like the histories created below.
            rows = rows._replace(keys=_decode(_encode(rows.keys)))
        records = [[name] for name in rows.names]
        histories = list(map(KeyHistory, records, rows.create_revisions, rows.versions, rows.leases))
        joined = _join_histories(rows.keys, histories)
        self._runs.append((list(joined), list(joined.values())))

    def _merge_runs(self) -> Iterator[tuple[list[bytes], list[KeyHistory]]]:
        """Merges the sorted runs, and yields keys and their histories in batches of about PART_KEYS."""
        if not self._runs:
            return
        samples = sorted(chain.from_iterable(keys[::SAMPLED_KEYS] for keys, _ in self._runs))
        starts = [0] * len(self._runs)
        samples_per_part = PART_KEYS // SAMPLED_KEYS
        bounds = samples[samples_per_part::samples_per_part]
        for bound in [*bounds, None]:  # The last part has no upper bound.
            part_keys: list[bytes] = []
            part_histories: list[KeyHistory] = []
            for number, (keys, histories) in enumerate(self._runs):
                start = starts[number]
                end = len(keys) if bound is None else bisect_left(keys, bound, start)
                starts[number] = end
                part_keys.extend(keys[start:end])
                part_histories.extend(histories[start:end])
            joined = _join_histories(part_keys, part_histories)
            in_order = sorted(joined)
            yield in_order, list(map(joined.__getitem__, in_order))

    async def finish(self, store: MvccStore) -> None:
        """Installs the built key index in `store`, whose leases must already be loaded. Raises ValueError."""
        if self._last_name and main_revision(self._last_name) > store.revision:
            raise ValueError("a record has a future revision")
        self._flush_sorted_run()
        live: BTreeBuilder[bytes, KeyHistory] = BTreeBuilder()
        dead: BTreeBuilder[bytes, KeyHistory] = BTreeBuilder()
        for keys, histories in self._merge_runs():
            if self._any_deleted:
                dead_mask = [history.version == 0 for history in histories]
                dead.add(list(compress(keys, dead_mask)), list(compress(histories, dead_mask)))
                live_mask = [not is_dead for is_dead in dead_mask]
                live.add(list(compress(keys, live_mask)), list(compress(histories, live_mask)))
            else:
                live.add(keys, histories)
            await asyncio.sleep(0)
        store.live = live.finish()
        store.dead = dead.finish()
        store.attach_leases(sorted(self._leased))


def _join_histories(keys: list[bytes], histories: list[KeyHistory]) -> dict[bytes, KeyHistory]:
    """Maps each key to its history, concatenating the histories of a key that occurs more than once."""
    joined = dict(zip(keys, histories, strict=True))
    if len(joined) < len(keys):
        joined = {}
        for key, later in zip(keys, histories, strict=True):
            history = joined.setdefault(key, later)
            if history is not later:
                history.records += later.records
                history.create_revision = later.create_revision
                history.version = later.version
                history.lease = later.lease
    return joined
