"""Keeps the candidate of a switchover from taking the leader key while it may lack acknowledged commits.

Patroni elects the candidate without a comparison of WAL, even if the primary fails before a scheduled switchover.
"""

import asyncio
import logging
import math
from contextlib import suppress

import msgspec

from cluster.clients.kv.client import KvClient
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from net.http.fetch import FetchFailed
from runtime import Clock
from services.postgres.replication.links import REPLAY_POLL_S, Links
from services.postgres.replication.roles import MemberStatus
from services.postgres.spec import PATRONI_PREFIX

COMPARISON_S_MAX = 2.0
"""Seconds in which the candidate must catch up with the other replica. Patroni waits for its request for 3."""
REJECTION_S = 10.0
"""Seconds for which a rejected candidate stays rejected. It exceeds Patroni's `retry_timeout`."""

_log = logging.getLogger(__name__)


class SwitchoverGuard:
    """Checks the transactions with which this member's Patroni takes the leader key."""

    def __init__(self, node: str, links: Links, kv: KvClient, clock: Clock) -> None:
        self._node, self._links, self._kv, self._clock = node, links, kv, clock
        self._rejected_s = -math.inf

    async def admit(self, request: pb.TxnRequest) -> bool:
        """Returns whether a transaction may be executed, and cancels an unsafe switchover. Raises KvError."""
        if (request.compare[0].key, request.compare[0].target) != (PATRONI_PREFIX + b"leader", pb.Compare.CREATE):
            return True
        failover = await self._read("failover")
        is_candidate = failover.get("leader") and failover.get("member") == self._node  # A failover names no leader.
        if is_candidate and not await self._has_all_commits(await self._read("sync")):
            _log.error("cancelling the switchover, because this member may lack commits")
            self._rejected_s = self._clock.monotonic_s()
            delete = pb.DeleteRangeRequest(key=PATRONI_PREFIX + b"failover")
            await self._kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_delete_range=delete)]))
        return self._clock.monotonic_s() - self._rejected_s > REJECTION_S

    async def _has_all_commits(self, sync: dict[str, object]) -> bool:
        """Returns whether this member is a synchronous replica, and has the WAL of any other that `sync` requires."""
        voters = str(sync.get("sync_standby") or "").split(",")
        if self._node not in voters:
            return self._node == sync.get("leader")
        with suppress(TimeoutError):
            async with asyncio.timeout(COMPARISON_S_MAX):
                for other in sorted(set(voters) - {self._node}) if sync.get("quorum") else ():
                    while not await self._has_wal_of(other):  # noqa: ASYNC110
                        await asyncio.sleep(REPLAY_POLL_S)
                return True
        return False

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
        found = await self._kv.range(pb.RangeRequest(key=PATRONI_PREFIX + name.encode()))
        with suppress(IndexError, msgspec.DecodeError):
            return msgspec.json.decode(found.kvs[0].value, type=dict[str, object])
        return {}
