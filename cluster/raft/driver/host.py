"""A Raft host: many groups in one process that share one write-ahead log, one transport and one clock.

This module covers the host's lifecycle, from opening its directory to stopping. The main loop is in `host_loop`.

Any failure stops the host, and `run` raises it. In particular a failed sync (SyncFailed) is never retried, because the
disk's contents are then unknown, and a state machine that raised can no longer be trusted.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import nullcontext
from functools import partial

from cluster.raft.core.progress import ProgressState
from cluster.raft.core.types import NO_NODE, Role
from cluster.raft.driver import quarantine
from cluster.raft.driver.errors import HostStopped, ReplicaCorrupted
from cluster.raft.driver.group import GroupStateMachine, RaftGroup
from cluster.raft.driver.host_loop import HostLoop
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.snapshot_lifecycle import SnapshotLifecycle
from cluster.raft.driver.snapshots import SnapshotStore
from cluster.raft.driver.startup import GroupOpener, GroupOrigin, OpenedLog, open_log, set_unsynced_marker
from cluster.raft.driver.transfer import IncomingSnapshots
from cluster.raft.driver.transport import PeerTransport, SnapshotChunk, SnapshotReceipt
from runtime import Runtime, SyncFailed

TRANSFER_POLL_INTERVAL_S = 0.005
"""Interval at which a planned stop checks whether leadership has been transferred."""
REMOVAL_POLL_INTERVAL_S = 0.01


class RaftHost(HostLoop):
    """A host of Raft groups that owns their disk and transport. Call `open`, add groups, then start `run`."""

    def __init__(
        self,
        runtime: Runtime,
        directory: str,
        member_id: int,
        transport: PeerTransport,
        options: HostOptions,
        opened: OpenedLog,
        *,
        may_rebuild: bool,
    ) -> None:
        """Initializes the host from an opened log. Callers create a host with `open` instead."""
        super().__init__(member_id, transport, runtime.clock, options, opened.wal)
        self.incarnation = opened.incarnation
        """A number that increases with every process start on this data directory, and every returning group."""
        self.last_used_term = 0
        """A term that the log may have lost in a restore. A group that is added with one voter continues after it."""
        self.wal = opened.wal
        self.tombstones = opened.tombstones
        self.store = SnapshotStore(runtime.disk, f"{directory}/snapshots")
        self._set_unsynced_marker = partial(set_unsynced_marker, runtime.disk, directory)
        self._opener = GroupOpener(
            member_id, options, self.log, self.store, runtime, directory, opened, may_rebuild=may_rebuild
        )
        self._pulse = runtime.pulse
        self._incoming = IncomingSnapshots(self.store, self.spawn, options.snapshot_reserve_bytes)
        self.snapshots = SnapshotLifecycle(self, transport, runtime)
        transport.attach(self)

    @staticmethod
    async def open(
        runtime: Runtime,
        directory: str,
        *,
        member_id: int,
        transport: PeerTransport,
        options: HostOptions | None = None,
        may_rebuild: bool = False,
        observe_sync: Callable[[float], None] | None = None,
        progress: Callable[[int, int], None] = lambda done, total: None,
    ) -> "RaftHost":
        """Locks the directory, replays the log, and allocates a new incarnation.

        With `may_rebuild`, corrupt data is quarantined and the groups are rebuilt from their other members; use it only
        for groups that tolerate the loss of a member. `observe_sync` receives the duration of each synced log write, in
        seconds. `progress` receives the bytes read and the total size of the log.

        Raises DirectoryInUse, ReplicaCorrupted, SyncFailed, OSError.
        """
        disk = runtime.disk
        await disk.make_directory(directory)
        await disk.sync_directory(directory.rpartition("/")[0] or ".")
        await disk.lock(f"{directory}/lock")
        options = options or HostOptions()
        await quarantine.resume_interrupted_move(disk, directory)
        try:
            opened = await open_log(runtime, directory, options, observe_sync, progress)
        except ReplicaCorrupted as corruption:
            if not may_rebuild:
                raise
            await quarantine.quarantine_wal(disk, directory, corruption)
            opened = await open_log(runtime, directory, options, observe_sync, progress)
        return RaftHost(runtime, directory, member_id, transport, options, opened, may_rebuild=may_rebuild)

    async def add_group(
        self, group_id: int, machine: GroupStateMachine, *, voters: Sequence[int], origin: GroupOrigin | None = None
    ) -> RaftGroup:
        """Opens a group that exists in the log and restores its state machine, or bootstraps it with `voters`.

        For an existing group, `voters` is ignored unless the group must be rebuilt. If `voters` is empty, this member
        joins an existing group and learns its configuration from the leader's snapshot. With `origin`, a group that
        is not in the log starts there. The host may already be running.

        Raises GroupRemoved, ReplicaCorrupted, SyncFailed, ValueError.
        """
        if origin is None or not origin.may_return:
            self.tombstones.check(group_id)
        if group_id in self.groups or self._ended.done():
            raise ValueError(f"group {group_id} is open already, or the host has ended")
        group = await self._opener.open(group_id, machine, voters, origin)
        if group_id in self.tombstones.groups:
            await self.tombstones.delete(group_id)
        self.groups[group_id] = group
        self._opener.opening.pop(group_id, None)
        configuration = group.core.configuration
        if configuration.voters == {self.member_id} and not configuration.voters_outgoing:
            # The only voter need not wait for an election timeout.
            group.core.skip_to_term(self.last_used_term)
            group.core.campaign()
        self.schedule(group)
        return group

    async def begin_incarnation(self) -> None:
        """Increases `incarnation`, so that a group that returns reuses no request ID and gets a greater log ID."""
        self.incarnation = await self._opener.begin_incarnation()

    async def remove_group(self, group_id: int) -> None:
        """Stops a group whose tombstone has been written, and deletes its snapshots and releases its log records.

        Later messages for it are dropped, like those for any unknown group. Raises HostStopped, SyncFailed, OSError.
        """
        assert group_id in self.tombstones.groups, "the tombstone must be durable first"
        self._opener.recovered.pop(group_id, None)
        self._end_quiescence()
        if (group := self.groups.pop(group_id, None)) is not None:
            # A group that counts as scheduled is never added to the schedule again.
            group.scheduled = True
            self._scheduled = [other for other in self._scheduled if other is not group]
            self._busy.messages = {
                (other_id, member): message
                for (other_id, member), message in self._busy.messages.items()
                if other_id != group_id
            }
            group.machine.on_stopped()
            while group.writes_in_flight or group.is_paused or self._has_background_work(group):
                if self._ended.done():
                    raise HostStopped("the host has ended")
                await asyncio.sleep(REMOVAL_POLL_INTERVAL_S)
            self._heartbeats.pop(group_id, None)
            await self._incoming.discard_group(group_id)
            await self.drop_unused_segments()
        await self.store.remove_all(group_id)

    def _has_background_work(self, group: RaftGroup) -> bool:
        is_postponed = any(other is group for other, _ in self._postponed)
        return is_postponed or self.snapshots.is_busy(group.group_id) or group.snapshots_arriving > 0

    @property
    def recovered_groups(self) -> list[int]:
        """The IDs of the groups that the log contains, and that are not open yet."""
        return sorted(self._opener.recovered)

    @property
    def used_recovered_groups(self) -> list[int]:
        """The IDs of the recovered groups that have had an election or were restored."""
        return sorted(group for group, state in self._opener.recovered.items() if state.hard_state.term)

    def has_recovered_group(self, group_id: int) -> bool:
        """Returns whether the log contains this unopened group. If not, data stored elsewhere for it is obsolete."""
        return group_id in self._opener.recovered

    @property
    def quarantined(self) -> tuple[str, ...]:
        """The directories of corrupt logs that were moved aside, oldest first."""
        return self._opener.quarantined

    # Lifecycle

    async def run(self) -> None:
        """Serves until `stop`. Raises the error that stopped the host: SyncFailed, ReplicaCorrupted, or a state machine
        bug.

        Cancelling it is equivalent to a crash: nothing more is written.
        """
        if self.options.counts_unsynced is not None:
            await self._set_unsynced_marker(may_be=self.options.counts_unsynced)
        self.spawn(self._transport.run(), "raft-transport")
        self._is_sleeping = True
        self._wake()
        if self.options.tick_s is not None:
            self._tick_next_s = asyncio.get_running_loop().time() + self.options.tick_s
            self._set_tick_timer()
        try:
            pulse = self._pulse(self._resend_heartbeats_if_busy) if self.options.busy_s_max else nullcontext()
            with pulse:
                await asyncio.shield(self._ended)
        finally:
            if self._tick_timer is not None:
                self._tick_timer.cancel()
            if self._release_timer is not None:
                self._release_timer.cancel()
            if not self._ended.done():
                self._ended.cancel()
            tasks = list(self._tasks)
            for task in tasks:
                task.cancel()
            for group in self.groups.values():
                group.machine.on_stopped()
            if tasks:
                await asyncio.wait(tasks)

    async def stop(self) -> None:
        """Ends `run`, writes the deferred commit indexes, and closes the log. Raises SyncFailed."""
        if not self._ended.done():
            self._ended.set_result(None)
        while self._tasks:
            await asyncio.wait(self._tasks)
        for group in self.groups.values():
            group.machine.on_stopped()
        if self.wal.failure is None:
            await self.log.save_hard_states(self.groups.values())
        await self.wal.close()
        if self.options.counts_unsynced:
            await self._set_unsynced_marker(may_be=False)

    async def transfer_leadership(
        self, *, timeout_s: float, group_id: int | None = None, target: int | None = None
    ) -> None:
        """Transfers leadership of all groups, or of `group_id`, so that a planned stop needs no election timeout.

        The successor is `target`, or else the most up-to-date voter, preferring those with free disk space. Gives up
        silently after `timeout_s`.
        """
        waiting = []
        for group in self.groups.values():
            core = group.core
            is_selected = group_id is None or group_id == group.group_id
            if core.role is not Role.LEADER or not is_selected or self._ended.done():
                continue
            successor = target or self._choose_successor(group)
            if successor:
                core.transfer_leadership(successor)
                self.schedule(group)
                waiting.append(core)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_s
        while any(core.role is Role.LEADER for core in waiting) and loop.time() < deadline_s:
            if self._ended.done():
                return
            await asyncio.sleep(TRANSFER_POLL_INTERVAL_S)

    def _choose_successor(self, group: RaftGroup) -> int:
        """Returns the voter that is best suited to lead a group next, or NO_NODE if none is eligible."""
        core = group.core
        candidates = []
        for member, progress in core.progress.items():
            if member == self.member_id or member not in core.configuration.voters:
                continue
            # A quorum check clears `recent_active` until the member's next response.
            is_responsive = progress.recent_active or progress.state is ProgressState.REPLICATE
            if is_responsive and progress.counts:
                has_free_space = member not in self.disk_full_members
                rank = (progress.recent_active, has_free_space, progress.match)
                candidates.append((rank, member))
        if not candidates:
            return NO_NODE
        _, successor = max(candidates)
        return successor

    async def receive_snapshot(self, chunks: AsyncIterator[SnapshotChunk]) -> SnapshotReceipt:
        """Receives a snapshot from the leader. The reply reports it as installed only once it is durable."""
        first = await anext(aiter(chunks), None)
        announcement = first.announcement if first is not None else None
        if first is None or announcement is None:
            raise ValueError("a snapshot stream must begin with its announcement")
        group = self.groups.get(announcement.group)
        meta = announcement.message.snapshot
        if group is None or meta is None or announcement.message.target != self.member_id or self._ended.done():
            raise ValueError("the snapshot is not for a group of this host")
        if not group.core.would_accept_snapshot(announcement.message):
            raise ValueError("no leader of this group can have such a snapshot now")
        if meta.index <= group.core.commit_index:
            # The snapshot is not needed. Stepping the announcement replies to the leader with the commit index.
            self._enqueue_message(group, announcement.message)
            return SnapshotReceipt(received_bytes=0, installed=True)
        group.snapshots_arriving += 1
        try:
            receipt, is_complete = await self._incoming.receive(first, announcement, chunks)
        except SyncFailed as error:
            self._fail(error)
            raise
        finally:
            group.snapshots_arriving -= 1
        if not is_complete:
            return receipt
        self._enqueue_message(group, announcement.message)
        await self.wait_flushed()
        self.counters.snapshots_installed += 1
        return SnapshotReceipt(receipt.received_bytes, installed=True)

    def take_snapshots(self) -> None:
        """Takes a snapshot of every group, so that each can discard old log entries and state history."""
        for group in self.groups.values():
            self.snapshots.take_snapshot(group)

    def is_open(self, group: RaftGroup) -> bool:
        """Returns whether a group is on this host, and its removal has not begun."""
        return self.groups.get(group.group_id) is group and group.group_id not in self.tombstones.groups

    async def release_log(self) -> bool:
        """Takes a snapshot of every group, and removes all current segments of the log, including the active one.

        Returns whether it succeeded. It writes nothing if a group is not open, has entries that are not applied yet,
        or leads a member that still needs its entries. Raises SyncFailed, OSError.
        """
        groups = list(self.groups.values())
        if self._opener.recovered or self._opener.opening:
            return False
        for group in groups:
            has_unapplied_entries = group.core.applied_index < group.core.last_index
            if group.is_writing or group.has_lagging_member() or has_unapplied_entries:
                return False
        self.wal.start_new_segment()
        first_new_lsn = self.wal.next_lsn
        for group in groups:
            if self.is_open(group):
                await self.snapshots.compact_idle_log(group)
            if self.is_open(group) and group.spans.min_lsn < first_new_lsn and not group.is_writing:
                self.log.rewrite_group(group)
        await self.drop_unused_segments()
        return self.wal.first_lsn >= first_new_lsn

    async def drop_unused_segments(self) -> None:
        """Removes the log segments that no group needs, including groups that are not open yet."""
        needed = [group.spans for group in self.groups.values()]
        if self.wal.bytes_total >= self.options.pin_bytes_max:
            # Move the records of unopened groups forward, because a group that was created with a wrong shard count is
            # never opened and would pin its segments forever.
            floor = min((spans.min_lsn for spans in needed), default=0)
            for recovered in self._opener.recovered.values():
                if recovered.spans.min_lsn < floor:
                    self.log.rewrite_unopened_group(recovered)
        needed += [recovered.spans for recovered in self._opener.recovered.values()]
        needed += self._opener.opening.values()
        await self.log.drop_unused_segments(needed)
