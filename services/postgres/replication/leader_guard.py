"""Prevents Patroni from taking the leader key in two cases in which it does not compare the members' WAL.

1. Patroni elects the candidate of a scheduled switchover even if the primary fails before the scheduled time.
2. A primary that has lost its lease recreates the key if it is free, although another member may have been the primary
   in the meantime.
"""

import asyncio
import logging
import math
from contextlib import suppress
from typing import NamedTuple

import msgspec

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from net.http.fetch import FetchFailed
from runtime import Clock
from services.postgres.replication.links import REPLAY_POLL_S, Links
from services.postgres.replication.roles import MemberStatus
from services.postgres.spec import PATRONI_PREFIX

POLL_S = 1.0
COMPARISON_S_MAX = 2.0
"""Seconds in which the candidate must catch up with the other replica. Patroni's request times out after 3 seconds."""
REJECTION_S = 10.0
"""Seconds for which a rejected candidate stays rejected. It exceeds Patroni's `retry_timeout`."""

_log = logging.getLogger(__name__)


class _SyncState(NamedTuple):
    """The fields of Patroni's key `sync`."""

    leader: object
    """The name of the latest primary, or None."""
    voters: list[str]
    """The names of the synchronous replicas."""
    quorum: object
    """The number of other voters whose WAL a candidate must have. If it is 0 or None, each voter has all commits."""


class LeaderGuard:
    """Checks the transactions with which this member's Patroni takes the leader key."""

    def __init__(self, node: str, links: Links, kv: KvClient, clock: Clock) -> None:
        self._node = node
        self._links = links
        self._kv = kv
        self._clock = clock
        self._rejected_s = -math.inf
        """The time at which this member last cancelled a switchover."""

    async def admit(self, request: pb.TxnRequest) -> bool:
        """Returns whether a transaction may be executed, and cancels an unsafe switchover. Raises KvError."""
        comparison = request.compare[0]
        if comparison.key != PATRONI_PREFIX + b"leader":
            return True
        # A transaction with a failure branch renews the key with a new lease, or else creates it.
        renews_key = bool(request.failure)
        creates_key = comparison.target == pb.Compare.CREATE
        if not renews_key and not creates_key:
            return True
        if renews_key or self._status.role == "primary":
            return await self._is_latest_primary()
        await self._cancel_switchover_if_behind()
        # A cancellation rejects this transaction, and also Patroni's retries of it.
        since_rejection_s = self._clock.monotonic_s() - self._rejected_s
        return since_rejection_s > REJECTION_S

    async def run(self) -> None:
        """Cancels a switchover to an asynchronous replica. It would never compete, and the others would wait for it."""
        while True:
            await asyncio.sleep(POLL_S)
            with suppress(KvError):
                await self._cancel_switchover_if_asynchronous()

    async def _cancel_switchover_if_behind(self) -> None:
        if not await self._is_candidate():
            return
        sync = await self._read_sync_state()
        if not await self._has_all_commits(sync):
            await self._cancel_switchover()

    async def _cancel_switchover_if_asynchronous(self) -> None:
        if not self._status.cluster_unlocked:
            return
        if not await self._is_candidate():
            return
        leader = await self._value("leader")
        if leader:
            return
        sync = await self._read_sync_state()
        if self._node != sync.leader and self._node not in sync.voters:
            await self._cancel_switchover()

    @property
    def _status(self) -> MemberStatus:
        return self._links.statuses.get(self._node, MemberStatus())

    async def _is_latest_primary(self) -> bool:
        """Returns whether this member holds the leader key, or no other has been the primary since it did."""
        leader = await self._value("leader")
        if leader == self._node.encode():
            return True
        sync = await self._read_sync_state()
        if sync.leader in (None, self._node):
            return True
        _log.error("not creating the leader key again, because the latest primary is %s", sync.leader)
        return False

    async def _is_candidate(self) -> bool:
        """Returns whether a switchover to this member is pending."""
        failover = await self._read("failover")
        return bool(failover.get("leader")) and failover.get("member") == self._node  # A failover names no leader.

    async def _cancel_switchover(self) -> None:
        _log.error("cancelling the switchover, because this member may lack commits")
        self._rejected_s = self._clock.monotonic_s()
        delete = pb.DeleteRangeRequest(key=PATRONI_PREFIX + b"failover")
        await self._kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_delete_range=delete)]))

    async def _has_all_commits(self, sync: _SyncState) -> bool:
        """Returns whether this member is a synchronous replica, and has the WAL of any other that `sync` requires."""
        if self._node not in sync.voters:
            return self._node == sync.leader
        if not sync.quorum:  # Every voter has confirmed every commit.
            return True
        try:
            async with asyncio.timeout(COMPARISON_S_MAX):
                for other in sorted(set(sync.voters) - {self._node}):
                    await self._wait_for_wal_of(other)
        except TimeoutError:
            return False
        return True

    async def _wait_for_wal_of(self, other: str) -> None:
        while not await self._has_wal_of(other):  # noqa: ASYNC110
            await asyncio.sleep(REPLAY_POLL_S)

    async def _has_wal_of(self, other: str) -> bool:
        try:
            other_position = await self._position(other)
            if other_position <= 0:  # The position is unknown.
                return False
            own_position = await self._position(self._node)
        except (FetchFailed, msgspec.DecodeError):
            return False
        return other_position <= own_position

    async def _position(self, member: str) -> int:
        """Returns the position with which a replica votes, or 0."""
        response = await self._links.request(member, "GET", "/patroni", b"", COMPARISON_S_MAX)
        xlog = msgspec.json.decode(response.body, type=MemberStatus).xlog
        return max(xlog.get("received_location") or 0, xlog.get("replayed_location") or 0)

    async def _read_sync_state(self) -> _SyncState:
        fields = await self._read("sync")
        voters = str(fields.get("sync_standby") or "").split(",")
        return _SyncState(leader=fields.get("leader"), voters=voters, quorum=fields.get("quorum"))

    async def _read(self, name: str) -> dict[str, object]:
        """Returns the JSON object in one of Patroni's keys, or an empty one if the key is missing or invalid."""
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(await self._value(name), type=dict[str, object])
        return {}

    async def _value(self, name: str) -> bytes:
        response = await self._kv.range(pb.RangeRequest(key=PATRONI_PREFIX + name.encode()))
        return response.kvs[0].value if response.kvs else b""
