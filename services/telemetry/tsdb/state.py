"""The replicated state of the store: its records, and the in-memory structures that are derived from them.

| key | value |
|---|---|
| `m` | `Manifest` |
| `a` | the IDs of the series in the most recently frozen head |
| `g` | the scrape targets |
| `s` series ID | the labels |
| `t` series ID | the time and running total of a series that receives deltas |
| `u` series ID | `RecentDeltas`: the IDs of that series' recent deltas |
| `o` hash of labels | the labels and the `Owner` of a series that an OTLP stream has claimed |
| `v` series ID | the running total of a series that receives deltas of native histograms |
| `n`, `e`, also with a record number | the `RecordQueue` of native histograms, and that of exemplars |
| `h` metric name | the descriptions of a metric family |
| `r` log index | `StoredBatch`: samples of the head |
| `b`, `d`, `i` block ID | a block's `Block`, its `PageDirectory` and its series IDs |
| `p` block ID, page number | a page |

Every value starts with a format version. A new `TsdbState` is constructed at startup and when a snapshot is installed,
and its `load` method rebuilds all in-memory structures. Commands must keep them equal to what it would build.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from itertools import islice
from typing import NamedTuple, TypeAlias

import msgspec
import numpy as np

from cluster.replica.record_format import decode_record, encode_record
from cluster.replica.record_state import RecordEngine, RecordState
from services.telemetry.histogram import Histogram
from services.telemetry.series import Exemplar, Labels
from services.telemetry.tsdb.codec import delta_encode, pack_columns, unpack_columns
from services.telemetry.tsdb.head import Head, OverlapDetector
from services.telemetry.tsdb.index import LabelIndex
from services.telemetry.tsdb.labels import make_labels
from services.telemetry.tsdb.queues import RecordQueue
from services.telemetry.tsdb.runs import Column, Run

SeriesKey: TypeAlias = tuple[str, int]
"""A metric name and a series ID. Pages are in this order, so that the series of a metric are adjacent."""
FamilyMetadata: TypeAlias = tuple[str, str, str]
"""The type, help text and unit of a metric family."""

MANIFEST = b"m"
PREVIOUS_IDS = b"a"
SERIES = b"s"
TOTAL = b"t"
DESCRIPTIONS = b"h"
BATCH = b"r"
BLOCK = b"b"
DIRECTORY = b"d"
BLOCK_IDS = b"i"
PAGE = b"p"
TARGETS = b"g"
RECENT_DELTAS = b"u"
OWNER = b"o"
HISTOGRAM_TOTAL = b"v"
HISTOGRAMS = b"n"
EXEMPLARS = b"e"
BATCH_SIZE_MIN = 32
"""The minimum sample count charged for a batch, which bounds the number of batch records in the head."""
SCAN_RECORDS_MAX = 256
"""Maximum number of records that `load` reads from the engine at once."""
_SAMPLE_BYTES = 8
_SERIES_BYTES = 256
"""The estimated stored sizes in bytes of one sample in the head and of one series' labels."""
_RECORD_COST_US = 4
_LABEL_COST_US = 1
_BATCH_COST_US = 100


class Manifest(msgspec.Struct):
    """The TSDB's replicated bookkeeping record, which holds values such as the next series ID and the epoch."""

    next_id: int = 1
    """The ID of the next new series. IDs are never reused."""
    epoch: int = 0
    """The number of commands that have deleted series."""
    frozen_index: int = 0
    """The log index before which all batches belong to the frozen head; 0 if there is no frozen head."""
    sealed_ms: int = 0
    """The time in ms at which the head block was last frozen or, before that, the first sample was written."""
    pending_block: int = 0
    """The ID of the block whose pages are being written, or 0."""


class StoredBatch(msgspec.Struct, array_like=True):
    """The stored record of the batch of samples that one `Append` command added."""

    columns: bytes
    """The encoded sample columns, copied unchanged from the `Append` command."""
    assigned_ids: list[int]
    """The IDs assigned to the new series of the `Append` command, or 0 for a series that was rejected."""
    totals: list[tuple[int, int, float]]
    """The series ID, time and value of each sample that `apply` has computed: a running total of deltas, or a
    reference to a histogram.
    """


class Block(msgspec.Struct, frozen=True):
    """The metadata of a TSDB block, an immutable set of sample pages. Blocks may overlap in time."""

    id: int
    """The block's ID, which is the Raft log index of the `BeginBlock` command that created it."""
    is_downsampled: bool
    start_ms: int
    end_ms: int
    series: int
    samples: int
    pages: int
    size_bytes: int


class PageDirectory(msgspec.Struct, array_like=True):
    """The first and last series of each page of a block. A long series spans several pages."""

    firsts: list[SeriesKey]
    lasts: list[SeriesKey]


class TargetStatus(NamedTuple):
    """A scrape target, and the error of its last scrape or an empty string."""

    labels: Labels
    url: str
    error: str


class Owner(NamedTuple):
    """The OTLP stream that writes a series. `stream` and `instrument` are the hashes of `otlp_streams.Stream`."""

    stream: int
    instrument: int
    claimed_ms: int
    """The time of the data point with which the stream claimed the series."""
    is_successor: bool = False
    """Whether the stream has replaced another owner."""


def owner_key(labels: Labels) -> bytes:
    """Returns the engine key of a series' owner. A series is claimed before it has an ID."""
    return OWNER + blake2b(msgspec.msgpack.encode(labels), digest_size=16).digest()


def record_key(prefix: bytes, *numbers: int) -> bytes:
    """Returns an engine key: `prefix` followed by `numbers` as big-endian 64-bit integers."""
    return prefix + b"".join([number.to_bytes(8, "big") for number in numbers])


def compress_series_ids(ids: Iterable[int]) -> bytes:
    """Compresses a set of series IDs."""
    return pack_columns([delta_encode(np.sort(np.fromiter(ids, np.int64)))])


class TsdbState(RecordState):
    """The state of the time series database: series index, recent samples (the head) and sealed blocks."""

    def __init__(self, engine: RecordEngine, *, defer_loading: bool = False) -> None:
        """Loads the state from `engine`. With `defer_loading`, the caller must run `load` to completion first."""
        super().__init__(engine)
        stored = self.get(MANIFEST)
        self.manifest = Manifest() if stored is None else decode_record(stored, Manifest)
        stored = self.get(TARGETS)
        self.targets = [] if stored is None else decode_record(stored, list[TargetStatus])
        self.histograms = RecordQueue(self, HISTOGRAMS, Histogram)
        self.exemplars = RecordQueue(self, EXEMPLARS, tuple[int, Exemplar])
        """The exemplars, each with the ID of its series."""
        self.series = LabelIndex()
        self.totals: dict[int, tuple[int, float]] = {}
        """The time in milliseconds and the running total of each series that receives deltas, by series ID."""
        self.owners: dict[Labels, Owner] = {}
        self.descriptions: dict[str, list[FamilyMetadata]] = {}
        self.blocks: list[Block] = []
        """All blocks, in the order in which their samples were written. The list is replaced, never modified."""
        self.head = Head()
        self.frozen = Head()
        """The previous head block (in-memory samples) while it is being written to an immutable block."""
        self.overlaps = OverlapDetector()
        self.batch_indexes: list[int] = []
        """The Raft log indexes of the stored sample batches in the active head and the frozen head."""
        self.active: set[int] = set()
        """The IDs of the active series: those in the head block or in the most recently frozen head block."""
        self.active_by_metric = Counter[str]()
        if not defer_loading:
            for _ in self.load():
                pass

    def load(self) -> Iterator[int]:
        """Rebuilds the series index and head in steps. Yields each step's estimated cost in microseconds."""
        for series_id, data in self._scan_numbered_records(SERIES):
            labels = make_labels(decode_record(data, Labels))
            self.series.add(series_id, labels)
            yield _RECORD_COST_US + _LABEL_COST_US * len(labels)
        for series_id, data in self._scan_numbered_records(TOTAL):
            self.totals[series_id] = decode_record(data, tuple[int, float])
            yield _RECORD_COST_US
        for _, data in self._scan_prefix(OWNER):
            labels, owner = decode_record(data, tuple[Labels, Owner])
            self.owners[make_labels(labels)] = owner
            yield _RECORD_COST_US + _LABEL_COST_US * len(labels)
        for key, data in self._scan_prefix(DESCRIPTIONS):
            self.descriptions[key[1:].decode()] = decode_record(data, list[FamilyMetadata])
            yield _RECORD_COST_US
        self.set_blocks(decode_record(data, Block) for _, data in self._scan_numbered_records(BLOCK))
        self.overlaps.sealed_ms = max((block.end_ms for block in self.blocks), default=-1)
        previous_ids = self.read_series_ids(PREVIOUS_IDS)
        for start in range(0, len(previous_ids), SCAN_RECORDS_MAX):
            self.mark_series_active(set(previous_ids[start : start + SCAN_RECORDS_MAX].tolist()))
            yield SCAN_RECORDS_MAX // 2
        for index, data in self._scan_numbered_records(BATCH):
            size_before = self.head.size + self.frozen.size
            self.load_batch(index, decode_record(data, StoredBatch))
            added_samples = self.head.size + self.frozen.size - size_before
            yield _BATCH_COST_US + added_samples // 4

    def load_batch(self, index: int, batch: StoredBatch) -> None:
        """Adds the batch at Raft log `index` to the head block, or to the frozen head if it predates the freeze."""
        head = self.frozen if index < self.manifest.frozen_index else self.head
        id_steps, time_steps, bits = unpack_columns(batch.columns)
        ids = np.cumsum(id_steps)
        times_ms = np.cumsum(time_steps)
        head.size += max(BATCH_SIZE_MIN, len(ids) + len(batch.totals))
        if batch.assigned_ids:
            is_new = ids < 0  # A sample refers to a new series by `~position` in `assigned_ids`.
            ids[is_new] = np.array(batch.assigned_ids)[~ids[is_new]]
            has_series = ids > 0
            ids = ids[has_series]
            times_ms = times_ms[has_series]
            bits = bits[has_series]
        if batch.totals:
            total_ids, total_times_ms, totals = zip(*batch.totals, strict=True)
            ids = np.append(ids, total_ids)
            times_ms = np.append(times_ms, total_times_ms)
            bits = np.append(bits, np.array(totals, np.float64).view(np.int64))
        head.append(ids, times_ms, bits)
        self.overlaps.add(ids, times_ms)
        self.batch_indexes.append(index)
        if added := set(ids.tolist()) - head.ids:
            head.ids |= added
            self.mark_series_active(added)

    def mark_series_active(self, ids: set[int]) -> None:
        added = ids - self.active
        self.active |= added
        self.active_by_metric.update(map(self.series.names.__getitem__, added))

    def mark_series_inactive(self, ids: Iterable[int]) -> None:
        removed = self.active.intersection(ids)
        self.active -= removed
        for name in map(self.series.names.__getitem__, removed):
            self.active_by_metric[name] -= 1
            if not self.active_by_metric[name]:
                del self.active_by_metric[name]

    def set_frozen_series_ids(self, ids: set[int]) -> None:
        """Stores the series IDs of the most recently frozen head block, and recounts the active series."""
        self.put(PREVIOUS_IDS, compress_series_ids(ids))
        self.active = set()
        self.active_by_metric = Counter()
        self.mark_series_active(ids | self.head.ids)

    def set_blocks(self, blocks: Iterable[Block]) -> None:
        """Replaces the list of blocks and sorts it oldest first: downsampled blocks, then raw blocks."""
        self.blocks = sorted(blocks, key=lambda block: (not block.is_downsampled, block.id))

    def save_manifest(self) -> None:
        self.put(MANIFEST, encode_record(self.manifest))

    def live_bytes(self) -> int:
        """Returns the estimated bytes of all blocks, unsealed samples, series, histograms and exemplars."""
        unsealed_bytes = (self.head.size + self.frozen.size) * _SAMPLE_BYTES
        series_bytes = (len(self.series.ids) + len(self.owners)) * _SERIES_BYTES
        queue_bytes = self.histograms.totals.size_bytes + self.exemplars.totals.size_bytes
        return sum(block.size_bytes for block in self.blocks) + unsealed_bytes + series_bytes + queue_bytes

    def unsealed_sample_runs(self) -> list[Run]:
        """Returns the unsealed samples, oldest run first."""
        return self.frozen.runs() + self.head.runs()

    def read_series_ids(self, key: bytes) -> Column:
        """Returns the series IDs stored under `key`, or an empty column if the key does not exist."""
        data = self.get(key)
        if data is None:
            return np.empty(0, np.int64)
        (id_deltas,) = unpack_columns(data)
        return np.cumsum(id_deltas)

    def _scan_prefix(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields the records with a prefix. No engine iterator stays open, so compactions may run between records."""
        low = prefix
        high = bytes([prefix[0] + 1])
        while rows := [*islice(self.scan(low, high), SCAN_RECORDS_MAX)]:
            yield from rows
            last_key, _ = rows[-1]
            low = last_key + b"\x00"

    def _scan_numbered_records(self, prefix: bytes) -> Iterator[tuple[int, bytes]]:
        return ((int.from_bytes(key[1:], "big"), data) for key, data in self._scan_prefix(prefix))
