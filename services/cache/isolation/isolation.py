"""Serves clients in the PARTITIONED role, and merges offline logs after a partition."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from cluster.replica import Replica, ReplicaError
from cluster.replica.commands import encode
from runtime import Clock
from runtime.timers import aligned_delay_s
from services.cache.commands.table import Argv, Command
from services.cache.dispatch.session import Session
from services.cache.isolation.admission import NO_MAJORITY_ERROR, check_allowed_without_quorum
from services.cache.isolation.merging import MergeOffer, OfflineLogEntry, decode_entry, merge_entries, mergeable_effects
from services.cache.isolation.offline_log import BYTES_MAX, OfflineLog
from services.cache.keyspace.database import Effect
from services.cache.protocol.reply import CommandError
from services.cache.replication.change_history import ChangeHistory
from services.cache.replication.journal import Journal
from services.cache.replication.primary import PrimaryRole
from services.cache.replication.roles import Event, Role, RoleEventDispatcher
from services.cache.replication.state import AdvanceMergeWatermark, CacheState

POLL_INTERVAL_S = 0.5
DISABLED_POLL_INTERVAL_S = 5.0
UNMERGED_POLL_INTERVAL_S = 0.05
MERGE_WAIT_S = 5.0
"""The maximum seconds that new clients wait after a partition for the merge of offline writes."""
OFFER_BYTES = 64 << 10
OFFER_TIMEOUT_S = 5.0
"""The seconds after which this node resends offline log entries that the primary has not merged."""

_log = logging.getLogger(__name__)


class NetworkPartitionMode:
    """Tracks whether the node has a majority, and acts as the `CommandGate` while it is partitioned."""

    def __init__(
        self,
        state: CacheState,
        replica: Replica[object],
        primary: PrimaryRole,
        journal: Journal,
        log: OfflineLog,
        clock: Clock,
        dispatch: RoleEventDispatcher,
        *,
        after_s: float | None,
    ) -> None:
        """Creates the mode, which serves without a majority after `after_s` leaderless seconds (None: never)."""
        self._state = state
        self._replica = replica
        self._primary = primary
        self._journal = journal
        self._log = log
        self._clock = clock
        self._dispatch = dispatch
        self._after_s = after_s
        self._leader_seen_s = clock.monotonic_s()
        self._stopped_s = clock.monotonic_s()
        """The time at which this node last stopped recording offline writes."""
        self._merged: dict[int, int] = {}
        """By member ID, the position up to which its offline log is merged, including uncommitted merges."""
        self._merged_epoch = 0
        """The epoch in which `_merged` was last copied from the replicated state."""
        self._has_merged = asyncio.Event()
        state.time.observe(log.last_timestamp)

    # ---- the gate

    @property
    def is_open(self) -> bool:
        """Whether this node is currently serving clients without a majority."""
        return self._state.roles.role is Role.PARTITIONED

    @property
    def has_capacity(self) -> bool:
        return True

    def call_when_capacity_available(self, callback: Callable[[], None]) -> None:
        """Calls `callback` immediately, because commands never wait for log capacity in partitioned mode."""
        callback()

    @property
    def holds(self) -> bool:
        return self._log.pending_sync is not None

    def call_when_committed(self, release: Callable[[], None]) -> None:
        """Calls the callback once the writes in the offline log have been synced to disk."""

        def release_if_synced(sync: "asyncio.Future[int]") -> None:
            if not sync.cancelled() and sync.exception() is None:
                release()

        pending_sync = self._log.pending_sync
        if pending_sync is not None:
            pending_sync.add_done_callback(release_if_synced)
        elif self._log.failure is None:
            asyncio.get_running_loop().call_soon(release)  # After the replies whose sync has just finished.

    # ---- events

    async def run(self) -> None:
        """Reports QUORUM_LOST and QUORUM_RESTORED, and sends offline writes to the primary. Raises SyncFailed."""
        while True:
            has_unmerged = self._log.last_timestamp and not self.is_open
            interval_s = DISABLED_POLL_INTERVAL_S if self._after_s is None else POLL_INTERVAL_S
            await asyncio.sleep(aligned_delay_s(UNMERGED_POLL_INTERVAL_S if has_unmerged else interval_s))
            if self._log.failure is not None:
                raise self._log.failure
            now_s = self._clock.monotonic_s()
            is_leader_overdue = self._after_s is not None and now_s - self._leader_seen_s >= self._after_s
            if self._replica.leadership.leader:
                self._leader_seen_s = now_s
                if self.is_open:
                    self._dispatch(Event.QUORUM_RESTORED)
                if self._primary.address is not None:
                    await self._send_offline_log()
            elif is_leader_overdue and self._can_enter_partitioned_mode:
                await self._log.open_wal()
                await self._log.drop_through(self.merged_until)
                if self._can_enter_partitioned_mode:  # The state may have changed during the disk operations.
                    self._dispatch(Event.QUORUM_LOST)

    @property
    def _can_enter_partitioned_mode(self) -> bool:
        """Whether there is no leader, this node has applied all committed entries, and the mode is not yet active."""
        replica = self._replica
        status = self._replica.status
        is_behind = replica.group.is_restoring or status.applied_index < status.commit_index
        if replica.leadership.leader or self.is_open or is_behind:
            return False
        return not replica.recovery_status and not self._primary.is_local

    # ---- actions

    def start(self) -> None:
        """Applies the unmerged writes of earlier partitions, and records new writes in the offline log."""
        state = self._state
        _log.warning("no majority is reachable: serving clients alone")
        entries = [decode_entry(data) for data in self._log.oldest_entries(BYTES_MAX)]
        if entries:
            state.roles.has_diverged = True
            merge_entries(state.node, state.changes or ChangeHistory(), self._replica.member_id, entries)
        state.node.set_journal(self._append_to_offline_log)
        state.node.guard.set_admission_filter(self._admit_command)

    def stop(self) -> None:
        """Stops recording offline writes."""
        self._stopped_s = self._clock.monotonic_s()
        self._state.node.set_journal(None)
        self._state.node.guard.set_admission_filter(None)

    def _admit_command(self, session: Session, command: Command, argv: Argv) -> None:
        check_allowed_without_quorum(session, command, argv)
        if command.has_effects:
            if self._log.is_full:
                raise CommandError(NO_MAJORITY_ERROR)
            self._state.roles.has_diverged = True  # Also if the command fails halfway.

    def _append_to_offline_log(self, effects: list[Effect]) -> None:
        state = self._state
        state.roles.has_diverged = True
        if mergeable := mergeable_effects(state.node.keyspace, effects):
            self._log.append(OfflineLogEntry(state.time.next(), state.progress.heard, mergeable))

    # ---- after a partition

    async def _send_offline_log(self) -> None:
        """Sends the offline log to the primary, and then advances this member's merge watermark."""
        state = self._state
        member = self._replica.member_id
        await self._log.drop_through(self.merged_until)
        try:
            while entries := self._log.oldest_entries(OFFER_BYTES):
                last = decode_entry(entries[-1]).time
                await self._replica.propose(encode(MergeOffer(member, entries)), timeout_s=OFFER_TIMEOUT_S)
                async with asyncio.timeout(OFFER_TIMEOUT_S):
                    while state.progress.merged.get(member, 0) < last:
                        self._has_merged.clear()
                        await self._has_merged.wait()
                await self._log.drop_through(last)
            applied = state.progress.heard
            is_watermark_behind = state.changes is not None and applied > state.progress.settled.get(member, 0)
            if is_watermark_behind and self._has_committed_keys:
                await self._replica.propose(encode(AdvanceMergeWatermark(member, applied)), timeout_s=OFFER_TIMEOUT_S)
        except (ReplicaError, TimeoutError) as error:
            _log.info("the primary has not merged this node's offline log yet", extra={"reason": str(error)})

    def on_merge_committed(self) -> None:
        self._has_merged.set()

    @property
    def _has_committed_keys(self) -> bool:
        return self._state.roles.role not in {Role.PARTITIONED, Role.REBUILDING}

    @property
    def is_fully_merged(self) -> bool:
        """Whether all offline writes of this node are merged, and its keys are rebuilt from the Raft log."""
        return self._has_committed_keys and not self._log.last_timestamp

    @property
    def serving_address(self) -> str | None:
        """Returns the address that serves this node's clients: "" for this node, or None if they must wait."""
        if self.is_open:
            return ""
        has_unmerged = self._log.last_timestamp != 0
        is_held = has_unmerged and self._clock.monotonic_s() < self._stopped_s + MERGE_WAIT_S
        return None if is_held else self._primary.address

    async def close(self) -> None:
        """Closes the offline log. Raises SyncFailed."""
        await self._log.close()

    @property
    def merged_until(self) -> int:
        """The timestamp of the last entry in this node's offline log that the cluster has merged, or 0."""
        return self._state.progress.merged.get(self._replica.member_id, 0)

    # ---- on the primary

    def is_merged(self, member: int, time: int) -> bool:
        return time <= self._merged.get(member, 0)

    def merge_offline_entries(self, offer: MergeOffer) -> None:
        """On the primary, merges the new entries of another member's offline log."""
        state = self._state
        member = offer.member
        if not self._primary.is_local or state.node.busy_script is not None:
            return
        if self._merged_epoch != state.epoch:
            self._merged_epoch = state.epoch
            self._merged = dict(state.progress.merged)
        unmerged = [entry for entry in map(decode_entry, offer.entries) if not self.is_merged(member, entry.time)]
        if unmerged:
            state.time.observe(unmerged[-1].time)
            self._merged[member] = unmerged[-1].time
            self._journal.merge_offline_writes(
                partial(merge_entries, state.node, state.changes or ChangeHistory(), member, unmerged)
            )
            state.node.flush_effects()
