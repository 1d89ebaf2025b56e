"""The consistency check: compares the keys of all nodes periodically, and after a node has returned.

The primary marks a position in its stream. Each node computes digests of its keys as of that position, and the primary
appends its digests to the log. A replica whose digests differ joins the replicated repair queue, and rebuilds its keys
when it is at the front. Replicas thus rebuild one at a time, and the others remain available for a failover.
"""

import asyncio
import logging
from collections.abc import Callable

from cluster.replica import Command, Replica, ReplicaError
from cluster.replica.commands import encode
from runtime import Clock
from runtime.timers import aligned_delay_s
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot
from services.cache.keyspace.slots import SHARD_BITS
from services.cache.replication.digest import SLOTS_PER_DIGEST, KeyDigests
from services.cache.replication.journal import QUORUM_TIMEOUT_S, Journal
from services.cache.replication.roles import Event, Role, RoleEventDispatcher
from services.cache.replication.state import CacheState, StreamSequenceNumber

INTERVAL_S = 3600.0
REJOIN_DELAY_S = 5.0
"""Delay before the consistency check that follows a node's rejoining."""
POLL_INTERVAL_S = 1.0

_log = logging.getLogger(__name__)


class PrimaryDigests(Command[CacheState, None], tag="Compared"):
    """The digests of the primary's keys at the log position of a consistency check."""

    mark: StreamSequenceNumber
    branches: list[bytes]
    """Unused. Release 0.6 requires the field."""
    digests: tuple[bytes, ...] = ()
    """One digest per slot range; empty for a range that the primary has delegated to another node."""

    def apply(self, state: CacheState) -> None:
        state.notify(self)


class ConsistencyCheck:
    """Compares digests of the primary's and the replicas' keys, and rebuilds this node if they differ."""

    def __init__(
        self,
        state: CacheState,
        replica: Replica[object],
        journal: Journal,
        clock: Clock,
        is_alive: Callable[[int], bool],
        dispatch: RoleEventDispatcher,
    ) -> None:
        """Creates the consistency check. `is_alive` returns False for a member that has failed or was removed."""
        self.compared = 0
        self.differences = 0
        self.needs_repair = False
        """Whether this node failed a consistency check and has not yet rebuilt its keys."""
        self._state = state
        self._replica = replica
        self._journal = journal
        self._clock = clock
        self._is_alive = is_alive
        self._dispatch = dispatch
        self._is_repairing = False
        """Whether this node has started the rebuild that `needs_repair` requires."""
        self._due_s = clock.monotonic_s() + INTERVAL_S
        self._lagging = frozenset[int]()
        self._local: tuple[StreamSequenceNumber, list[bytes]] | None = None
        """The log position and this node's digests at it, from their computation until their comparison."""
        self._primary: PrimaryDigests | None = None
        """The latest digests from the primary. They can arrive before or after `_local` is computed."""

    async def run(self) -> None:
        """Starts checks on the primary, and repairs this node when it is first in the repair queue."""
        state = self._state
        while True:
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))
            now_s = self._clock.monotonic_s()
            lagging = self._replica.lagging_members
            rejoined = self._lagging - lagging
            if rejoined:
                self._due_s = min(self._due_s, now_s + REJOIN_DELAY_S)
            self._lagging = lagging
            if now_s >= self._due_s and state.roles.role is Role.PRIMARY and state.node.busy_script is None:
                self._due_s = now_s + INTERVAL_S
                self.compute_digests(self._journal.propose_digest_checkpoint())
            if self.needs_repair and not self._replica.group.is_restoring:
                self._repair_if_own_turn()

    def _repair_if_own_turn(self) -> None:
        state = self._state
        member_id = self._replica.member_id
        if self._is_repairing:  # The caller has checked that the restore has ended.
            self.needs_repair = self._is_repairing = False
            return
        live_queue = (member for member in state.repair_queue if member == member_id or self._is_alive(member))
        is_first = next(live_queue, None) == member_id
        if is_first and state.roles.role is not Role.PARTITIONED:
            _log.warning("rebuilding the keys after a failed consistency check")
            self._is_repairing = True
            self._dispatch(Event.REPAIR)

    def compute_digests(self, mark: StreamSequenceNumber) -> None:
        """Starts hashing a keyspace snapshot at replication position `mark`, unless a rebuild is running or due."""
        keyspace = self._state.node.keyspace
        if not self._replica.group.is_restoring and not self.needs_repair:
            stream, _ = mark
            is_primary = stream == self._state.roles.stream
            self._journal.spawn(
                self._hash_and_report(mark, KeyspaceSnapshot(keyspace), keyspace.served_shards, is_primary)
            )

    async def _hash_and_report(
        self, mark: StreamSequenceNumber, keys: KeyspaceSnapshot, served: bytes | None, is_primary: bool
    ) -> None:
        digests = KeyDigests(keys)
        try:
            for _ in digests.compute_in_steps():
                await asyncio.sleep(0)
                if self._replica.group.is_restoring:
                    return
        finally:
            keys.close()
        if not is_primary:
            self._local = mark, digests.result()
            self._compare()
            return
        served_digests = list[bytes]()
        for number, digest in enumerate(digests.result()):
            shard = (number * SLOTS_PER_DIGEST) >> SHARD_BITS
            is_served = served is None or served[shard]
            served_digests.append(digest if is_served else b"")
        entry = PrimaryDigests(mark, branches=[], digests=tuple(served_digests))
        try:
            await self._replica.propose(encode(entry), timeout_s=QUORUM_TIMEOUT_S)
        except ReplicaError as error:
            _log.info("the consistency check was skipped", extra={"reason": str(error)})

    def on_primary_digests(self, entry: PrimaryDigests) -> None:
        """Compares the primary's digests with this node's. Entries in old logs have none."""
        if entry.digests:
            self._primary = entry
            self._compare()

    def _compare(self) -> None:
        if self._local is None or self._primary is None:
            return
        local_mark, local_digests = self._local
        if local_mark != self._primary.mark:
            return
        pairs = zip(local_digests, self._primary.digests, strict=True)
        self._local = None
        differing = [number for number, (local, primary) in enumerate(pairs) if primary and local != primary]
        self.compared += 1
        if differing:
            self.differences += 1
            self.needs_repair = True
            first = differing[0] * SLOTS_PER_DIGEST
            last = (differing[-1] + 1) * SLOTS_PER_DIGEST - 1
            _log.critical("the keys differ from the primary's and will be rebuilt", extra={"slots": f"{first}-{last}"})
