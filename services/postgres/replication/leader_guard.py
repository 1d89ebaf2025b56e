"""Keeps Patroni from taking the leader key in the two cases in which it makes no comparison of WAL.

It elects the candidate of a switchover, even if the primary fails before the scheduled time. And a primary that has
lost its lease creates the key again if it is free, although another member may have been the primary meanwhile.
"""

import asyncio
import logging
import math
from contextlib import suppress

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
"""Seconds in which the candidate must catch up with the other replica. Patroni waits for its request for 3."""
REJECTION_S = 10.0
"""Seconds for which a rejected candidate stays rejected. It exceeds Patroni's `retry_timeout`."""

_log = logging.getLogger(__name__)


class LeaderGuard:
    """Checks the transactions with which this member's Patroni takes the leader key."""

    def __init__(self, node: str, links: Links, kv: KvClient, clock: Clock) -> None:
        self._node = node
        self._links = links
        self._kv = kv
        self._clock = clock
        self._rejected_s = -math.inf

    async def admit(self, request: pb.TxnRequest) -> bool:
        """Returns whether a transaction may be executed, and cancels an unsafe switchover. Raises KvError."""
        if request.compare[0].key != PATRONI_PREFIX + b"leader":
            return True
        # A transaction with a failure branch renews the key with a new lease, or else creates it.
        if not request.failure and request.compare[0].target != pb.Compare.CREATE:
            return True
        if request.failure or self._status.role == "primary":
            return await self._is_latest_primary()
        if await self._is_candidate() and not await self._has_all_commits(await self._read("sync")):
            await self._cancel_switchover()
        return self._clock.monotonic_s() - self._rejected_s > REJECTION_S

    async def run(self) -> None:
        """Cancels a switchover to an asynchronous replica. It would never compete, and the others would wait for it."""
        while True:
            await asyncio.sleep(POLL_S)
            with suppress(KvError):
                if self._status.cluster_unlocked and await self._is_candidate() and not await self._value("leader"):
                    sync = await self._read("sync")
                    if self._node not in (sync.get("leader"), *_voters(sync)):
                        await self._cancel_switchover()

    @property
    def _status(self) -> MemberStatus:
        return self._links.statuses.get(self._node, MemberStatus())

    async def _is_latest_primary(self) -> bool:
        """Returns whether this member holds the leader key, or no other has been the primary since it did."""
        if await self._value("leader") == self._node.encode():
            return True
        if (latest := (await self._read("sync")).get("leader")) in (None, self._node):
            return True
        _log.error("not creating the leader key again, because the latest primary is %s", latest)
        return False

    async def _is_candidate(self) -> bool:
        failover = await self._read("failover")
        return bool(failover.get("leader")) and failover.get("member") == self._node  # A failover names no leader.

    async def _cancel_switchover(self) -> None:
        _log.error("cancelling the switchover, because this member may lack commits")
        self._rejected_s = self._clock.monotonic_s()
        delete = pb.DeleteRangeRequest(key=PATRONI_PREFIX + b"failover")
        await self._kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_delete_range=delete)]))

    async def _has_all_commits(self, sync: dict[str, object]) -> bool:
        """Returns whether this member is a synchronous replica, and has the WAL of any other that `sync` requires."""
        voters = _voters(sync)
        if self._node not in voters:
            return self._node == sync.get("leader")
        if not sync.get("quorum"):
            return True
        try:
            async with asyncio.timeout(COMPARISON_S_MAX):
                for other in sorted(set(voters) - {self._node}):
                    await self._wait_for_wal_of(other)
        except TimeoutError:
            return False
        return True

    async def _wait_for_wal_of(self, other: str) -> None:
        while not await self._has_wal_of(other):  # noqa: ASYNC110
            await asyncio.sleep(REPLAY_POLL_S)

    async def _has_wal_of(self, other: str) -> bool:
        with suppress(FetchFailed, msgspec.DecodeError):
            return 0 < await self._position(other) <= await self._position(self._node)
        return False

    async def _position(self, member: str) -> int:
        """Returns the position with which a replica votes, or 0."""
        response = await self._links.request(member, "GET", "/patroni", b"", COMPARISON_S_MAX)
        xlog = msgspec.json.decode(response.body, type=MemberStatus).xlog
        return max(xlog.get("received_location") or 0, xlog.get("replayed_location") or 0)

    async def _read(self, name: str) -> dict[str, object]:
        with suppress(msgspec.DecodeError):
            return msgspec.json.decode(await self._value(name), type=dict[str, object])
        return {}

    async def _value(self, name: str) -> bytes:
        found = await self._kv.range(pb.RangeRequest(key=PATRONI_PREFIX + name.encode()))
        return found.kvs[0].value if found.kvs else b""


def _voters(sync: dict[str, object]) -> list[str]:
    return str(sync.get("sync_standby") or "").split(",")
