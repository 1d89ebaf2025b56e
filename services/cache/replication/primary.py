"""The steps by which a cache node becomes the primary and steps down."""

import asyncio
import contextlib
import logging

from cluster.replica import Leadership, Replica, ReplicaError, ReplicaStopped
from cluster.replica.commands import encode
from services.cache.replication.delegate import DelegatedShardHolder
from services.cache.replication.journal import QUORUM_TIMEOUT_S, Journal
from services.cache.replication.roles import Role
from services.cache.replication.state import BeginEpoch, CacheState

RETRY_S = 0.2
DRAIN_S_MAX = 1.0
"""The maximum seconds that a stopping node waits to send the replies to executed commands."""
POP_GRACE_S = 0.2
"""Seconds that a stopping node gives a worker to record a popped job. Celery loses the job otherwise."""
EPOCHS_PER_TERM_BITS = 16

_log = logging.getLogger(__name__)


class PrimaryRole:
    """Requests the primary role for this node while it is the Raft leader, and locates the current primary."""

    def __init__(
        self,
        state: CacheState,
        replica: Replica[object],
        journal: Journal,
        delegate: DelegatedShardHolder,
        *,
        address: str,
    ) -> None:
        """Creates the role. Other nodes proxy their clients to `address` while this node is the primary."""
        self._state = state
        self._replica = replica
        self._journal = journal
        self._delegate = delegate
        self._address = address
        self._last_epoch = 0
        self.requested_epoch = 0
        """The epoch that this node has requested and not yet started, or 0."""

    @property
    def is_local(self) -> bool:
        return self._state.roles.role is Role.PRIMARY

    @property
    def address(self) -> str | None:
        """The address of the primary: "" if it is this node, None if there is none."""
        if self.is_local:
            return ""
        state = self._state
        leader = self._replica.leadership.leader
        if leader != state.primary or leader == self._replica.member_id:
            return None
        return state.address or None

    def propose_new_epoch(self) -> None:
        """Proposes this node as the primary of a new epoch if it is the Raft leader. Cancels earlier requests."""
        leadership = self._replica.leadership
        self.requested_epoch = 0
        if leadership.is_self:
            epoch = max(leadership.term << EPOCHS_PER_TERM_BITS, self._last_epoch + 1)
            self.requested_epoch = self._last_epoch = epoch
            self._journal.spawn(self._propose_epoch(leadership, epoch))

    async def _propose_epoch(self, leadership: Leadership, epoch: int) -> None:
        while self._replica.leadership == leadership and self.requested_epoch == epoch:
            try:
                await self._delegate.return_all_shards()
                entry = BeginEpoch(epoch, self._replica.member_id, self._address)
                await self._replica.propose(encode(entry), timeout_s=QUORUM_TIMEOUT_S)
                return
            except ReplicaStopped:
                return
            except ReplicaError as error:
                _log.info("cannot start an epoch yet", extra={"reason": str(error)})
                await asyncio.sleep(RETRY_S)

    async def drain(self) -> None:
        """Stops executing commands, as a primary or a delegate, and waits until the executed ones are answered."""
        if self.is_local and self._state.node.sessions:
            self._state.node.guard.set_blocking_pops_suspended(is_suspended=True)
            await asyncio.sleep(POP_GRACE_S)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_S_MAX):
                if self.is_local:
                    self._journal.pause()
                    answered = asyncio.Event()
                    self._journal.call_when_replicated(answered.set)
                    await answered.wait()
                else:
                    await self._delegate.return_all_shards()
