"""Returns the disk space of deleted data while a process receives few or no writes.

Under load, new writes trigger the snapshots and compactions that free this space. Without them, a deletion would free
nothing. This task performs the same operations once they are worth their cost (`storage.garbage`), and otherwise writes
nothing. Deleted data can be in four places:

    a storage engine                    a full compaction frees it
    the files of another on-disk state  the next snapshot frees it; see `ReclaimableState`
    the snapshot of an in-memory state  the next snapshot replaces it
    the Raft log                        `RaftHost.release_log` frees it
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from typing import Protocol, runtime_checkable
from weakref import WeakKeyDictionary

from cluster.raft.driver.group import RaftGroup
from cluster.replica.engine_state import EngineBackedState
from cluster.replica.host import ReplicaHost
from cluster.replica.replica import Replica
from runtime.timers import aligned_delay_s
from storage.garbage import GARBAGE_BYTES_MIN, is_worth_rewriting

CHECK_INTERVAL_S = 15.0
IDLE_BYTES_MAX = 1 << 20
"""The log bytes per check interval up to which a group counts as idle. Services such as telemetry always have some."""
LOG_BYTES_MIN = 4 << 20
"""The growth of the Raft log from which releasing it is worth a snapshot of every group."""
MEASUREMENT_PAUSE_FACTOR = 50
"""The pause after measuring an in-memory state, as a multiple of the time that it took."""

_log = logging.getLogger(__name__)


@runtime_checkable
class ReclaimableState(Protocol):
    """A `DurableState` whose `persist` also removes deleted data."""

    def mark_garbage(self) -> bool:
        """Makes the next `persist` remove the deleted data if that is worthwhile, and returns whether it is."""


@dataclass(slots=True)
class _Observation:
    """The findings about one group at earlier checks."""

    applied_bytes: int = 0
    measured_index: int = 0
    """The applied index at which the garbage was last measured."""
    measured_bytes: int = 0
    """The engine's size at that time. kv deletes records in the background, without log entries."""
    next_measurement_s: float = 0.0


class IdleSpaceReclaimer:
    """Reclaims the space of a host's groups one at a time, because each may need most of the free space."""

    def __init__(self, host: ReplicaHost, has_space_for: Callable[[int], bool]) -> None:
        self._host = host
        self._has_space_for = has_space_for
        self._observations = WeakKeyDictionary[RaftGroup, _Observation]()
        self._released_log_bytes = 0
        """The size of the Raft log after it was last released."""

    async def run(self) -> None:
        """Runs forever, or raises OSError."""
        while True:
            await asyncio.sleep(aligned_delay_s(CHECK_INTERVAL_S))
            new_bytes = {replica: self._take_new_bytes(replica.group) for replica in self._host.replicas.values()}
            if sum(new_bytes.values()) <= IDLE_BYTES_MAX:
                await self._release_log()
            for replica, size_bytes in new_bytes.items():
                if size_bytes <= IDLE_BYTES_MAX and self._is_usable(replica.group):
                    await self._reclaim_state(replica, has_new_entries=size_bytes > 0)

    def _take_new_bytes(self, group: RaftGroup) -> int:
        """Returns the size of the entries that a group has applied since the previous call."""
        observation = self._observations.setdefault(group, _Observation())
        new_bytes = group.applied_bytes - observation.applied_bytes
        observation.applied_bytes = group.applied_bytes
        return new_bytes

    def _is_usable(self, group: RaftGroup) -> bool:
        return self._host.raft.is_open(group) and not group.is_restoring

    async def _release_log(self) -> None:
        raft = self._host.raft
        self._released_log_bytes = min(self._released_log_bytes, raft.wal.bytes_total)
        growth_bytes = raft.wal.bytes_total - self._released_log_bytes
        if growth_bytes < LOG_BYTES_MIN:
            return
        snapshot_bytes = 0
        for group in list(raft.groups.values()):
            snapshot_bytes += await raft.snapshots.file_bytes(group)
        total_bytes = snapshot_bytes + growth_bytes
        if not is_worth_rewriting(growth_bytes, total_bytes) or not self._has_space_for(total_bytes):
            return
        if await raft.release_log():
            self._released_log_bytes = raft.wal.bytes_total

    async def _reclaim_state(self, replica: Replica[object], *, has_new_entries: bool) -> None:
        state: object = replica.durable
        if isinstance(state, EngineBackedState):
            await self._compact_engine(replica.group, state)
        elif isinstance(state, ReclaimableState):
            if state.mark_garbage():
                self._host.raft.snapshots.take_snapshot(replica.group, even_if_unchanged=True)
        elif state is None and not has_new_entries:
            await self._replace_snapshot(replica)

    async def _compact_engine(self, group: RaftGroup, state: EngineBackedState) -> None:
        observation = self._observations[group]
        engine = state.throttled.engine
        size_bytes = engine.size_bytes
        applied_index = group.core.applied_index
        is_measured = applied_index == observation.measured_index and size_bytes == observation.measured_bytes
        if is_measured or size_bytes < GARBAGE_BYTES_MIN:
            return
        try:
            garbage_bytes = await engine.estimate_garbage_bytes()
            if is_worth_rewriting(garbage_bytes, size_bytes):
                if not self._has_space_for(size_bytes - garbage_bytes):
                    return
                await engine.compact()
                sizes = {"before_bytes": size_bytes, "after_bytes": engine.size_bytes}
                _log.info("an idle store was compacted", extra={"group": group.group_id, **sizes})
            observation.measured_index = applied_index
            observation.measured_bytes = size_bytes
        except OSError:
            # A received snapshot, or the removal of the replica, closes the engine.
            if self._is_usable(group) and engine is state.throttled.engine:
                raise

    async def _replace_snapshot(self, replica: Replica[object]) -> None:
        """Takes a snapshot of an in-memory state if it would be much smaller than the last one."""
        group = replica.group
        observation = self._observations[group]
        applied_index = group.core.applied_index
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        if applied_index in (observation.measured_index, group.snapshot.index):
            return
        if group.is_writing or began_s < observation.next_measurement_s:
            return
        file_bytes = await self._host.raft.snapshots.file_bytes(group)
        if await _is_snapshot_outdated(replica, file_bytes):
            if self._is_usable(group) and self._has_space_for(file_bytes):
                self._host.raft.snapshots.take_snapshot(group)
        else:
            observation.measured_index = applied_index
            duration_s = loop.time() - began_s
            observation.next_measurement_s = loop.time() + MEASUREMENT_PAUSE_FACTOR * duration_s


async def _is_snapshot_outdated(replica: Replica[object], file_bytes: int) -> bool:
    """Returns whether replacing a snapshot of `file_bytes` is worthwhile. It serializes the state to measure it."""
    group = replica.group
    if file_bytes < GARBAGE_BYTES_MIN or group.is_writing or not group.batch_complete.is_set():
        return False
    garbage_bytes = file_bytes
    with closing(replica.snapshot()) as chunks:
        for chunk in chunks:
            garbage_bytes -= len(chunk)
            await asyncio.sleep(0)
            if group.is_restoring or not is_worth_rewriting(garbage_bytes, file_bytes):
                return False
    return True
