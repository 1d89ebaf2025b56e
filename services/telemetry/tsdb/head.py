"""The head: the samples that are not yet sealed, in memory.

Appended batches are sorted into runs only when a query needs them or enough have accumulated. Runs of similar size are
merged, as in an LSM tree. Runs are immutable, so a query or a seal can read them while appends continue.
"""

import numpy as np

from services.telemetry.tsdb.runs import TIME_BITS, Column, Run, sort_samples

RUN_SAMPLES_MAX = 1 << 17
"""The number of samples above which sorted runs are not merged, to bound event-loop blocking."""
PENDING_BATCHES_MAX = 256
_OVERLAP_SLOTS = 1 << 18


class OverlapDetector:
    """Counts the batches that may repeat the series and time of a sample, so that other writes need no lookup.

    It misses no repetition, but also counts late samples, and series that share a slot.
    """

    def __init__(self) -> None:
        self.count = 0
        self.sealed_ms = -1
        """The newest time of the samples that were stored before the detector was created."""
        self._newest_ms = np.zeros(_OVERLAP_SLOTS, np.int64)

    def add(self, ids: Column, times_ms: Column) -> None:
        slots = ids % _OVERLAP_SLOTS
        keys = np.sort(slots << TIME_BITS | times_ms)
        if (times_ms <= np.maximum(self._newest_ms[slots], self.sealed_ms)).any() or (keys[1:] == keys[:-1]).any():
            self.count += 1
        np.maximum.at(self._newest_ms, slots, times_ms)


class Head:
    """The in-memory samples that are not yet sealed into a block, in arrival order."""

    def __init__(self) -> None:
        self.ids: set[int] = set()
        """The IDs of the series that have samples in the head block."""
        self.size = 0
        """The total size in samples of the head's stored batches. `TsdbState` maintains this value."""
        self._runs: list[Run] = []
        self._pending: list[tuple[Column, Column, Column]] = []
        self._pending_samples = 0

    def append(self, ids: Column, times_ms: Column, bits: Column) -> None:
        """Adds a batch, which may be unsorted and contain late or duplicate samples."""
        if len(ids):
            self._pending.append((ids, times_ms, bits))
            self._pending_samples += len(ids)
        if self._pending_samples >= RUN_SAMPLES_MAX or len(self._pending) >= PENDING_BATCHES_MAX:
            self.runs()

    def runs(self) -> list[Run]:
        """Returns all samples of the head as sorted runs, oldest run first."""
        if self._pending:
            batches = self._pending
            samples = self._pending_samples
            while self._runs and len(self._runs[-1].keys) <= min(2 * samples, RUN_SAMPLES_MAX - samples):
                samples += len(self._runs[-1].keys)
                batches.insert(0, self._runs.pop().columns())
            self._runs.append(sort_samples(*map(np.concatenate, zip(*batches, strict=True))))
            self._pending = []
            self._pending_samples = 0
        return [*self._runs]
