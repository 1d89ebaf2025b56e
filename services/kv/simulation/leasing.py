"""Lease clients: each grants a lease, attaches keys, renews it, reads the keys, and revokes it or lets it expire."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator

import grpc

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from lab.checkers.history import Json
from services.kv.simulation import etcd
from services.kv.simulation.member_channels import MemberChannels, SequentialClient
from services.kv.simulation.recording import NoResponse

PREFIX = "e/"
"""The prefix of all leased keys other than those of locks."""
TTL_S = (2, 3, 5)
KEYS_MAX = 2


async def keep_alive(access: MemberChannels, lease: int) -> int:
    """Renews a lease once. Returns its TTL in seconds, or 0 if it does not exist. Raises AioRpcError, NoResponse."""

    async def requests() -> AsyncIterator[pb.LeaseKeepAliveRequest]:
        yield pb.LeaseKeepAliveRequest(ID=lease)

    async for response in access.lease.LeaseKeepAlive(requests(), timeout=access.timeout_s):
        assert isinstance(response, pb.LeaseKeepAliveResponse)
        return response.TTL
    raise NoResponse("no answer on the stream")


class LeaseClient(SequentialClient[Iterator[int]]):
    """A client that attaches keys to leases. Lease IDs come from a shared counter."""

    async def _run_operation(self, pause_s: float, stopping: asyncio.Event) -> None:
        """Runs the lifecycle of one lease, which may be left to expire."""
        source = self._source
        lease = next(self._shared)
        ttl_s = source.choice(TTL_S)
        name = str(lease)
        prefix = f"{PREFIX}{lease}/"
        granted = await self._process.record_call("grant", name, {"ttl_s": ttl_s}, self._grant(lease, ttl_s))
        if granted.outcome != "ok":
            return
        for place in range(source.randint(1, KEYS_MAX)):
            await self._process.record_call(
                "attach", name, f"{prefix}{place}", self._attach_key(lease, f"{prefix}{place}")
            )
        for _ in range(source.randint(0, 4)):
            if stopping.is_set():
                return
            await asyncio.sleep(source.uniform(0.2, 1.1 * ttl_s))
            if source.random() < 0.7:
                await self._process.record_call("keepalive", name, None, self._keep_alive(lease))
            else:
                await self._process.record_call("look", name, None, self._read_keys(prefix))
        if source.random() < 0.4:
            await self._process.record_call("revoke", name, None, self._revoke(lease))
        await self._process.record_call("look", name, None, self._read_keys(prefix))

    async def _grant(self, lease: int, ttl_s: int) -> Json:
        granted = await self._access.lease.LeaseGrant(
            pb.LeaseGrantRequest(ID=lease, TTL=ttl_s), timeout=self._access.timeout_s
        )
        return {"ttl_s": granted.TTL}

    async def _attach_key(self, lease: int, key: str) -> Json:
        put = pb.PutRequest(key=key.encode(), value=b"x", lease=lease)
        return await _report_lease_exists(self._access.kv.Put(put, timeout=self._access.timeout_s))

    async def _keep_alive(self, lease: int) -> Json:
        return {"ttl_s": await keep_alive(self._access, lease)}

    async def _revoke(self, lease: int) -> Json:
        revocation = pb.LeaseRevokeRequest(ID=lease)
        return await _report_lease_exists(self._access.lease.LeaseRevoke(revocation, timeout=self._access.timeout_s))

    async def _read_keys(self, prefix: str) -> Json:
        found = await self._access.kv.Range(etcd.prefix_range_request(prefix), timeout=self._access.timeout_s)
        return {"keys": [each.key.decode() for each in found.kvs]}


async def _report_lease_exists(call: Awaitable[object]) -> Json:
    """Awaits a lease call and returns `{"there": False}` if the lease was not found, else `{"there": True}`."""
    try:
        await call
    except grpc.aio.AioRpcError as error:
        if error.code() is not grpc.StatusCode.NOT_FOUND:
            raise
        return {"there": False}
    return {"there": True}
