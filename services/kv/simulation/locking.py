"""Clients of etcd's server-side Lock service. The create revision of a lock's key is the fencing token, and the
protected value is written only while that key exists.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

import grpc
import grpc.aio

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest
from lab.checkers.history import Json
from services.kv.simulation import etcd
from services.kv.simulation.leasing import keep_alive
from services.kv.simulation.member_channels import SequentialClient
from services.kv.simulation.recording import DefiniteFailure, NoResponse

PREFIX = "k/"
LOCKS = 2
TTL_S = 2
WAIT_S = 6.0
"""The time in seconds after which a client stops waiting for a lock."""
HELD_MAX = 5
"""The maximum number of operations that a client performs while it holds a lock."""
RENEW_PROBABILITY = 0.3
"""The probability that a holder renews its lease before a write."""
RELEASE_PROBABILITY = 0.7
"""The probability that a holder deletes its key before it revokes its lease."""


class LockClient(SequentialClient[Iterator[int]]):
    """A client that acquires and releases locks. Lease IDs come from a shared counter."""

    async def _run_operation(self, pause_s: float, stopping: asyncio.Event) -> None:
        lock = str(self._source.randrange(LOCKS))
        lease = next(self._shared)
        acquisition = await self._process.record_call("acquire", lock, None, self._acquire(lock, lease))
        if isinstance(acquisition.value, int):
            await self._hold_lock(lock, lease, acquisition.value, pause_s, stopping)
        await self._revoke_lease(lease)

    async def _acquire(self, lock: str, lease: int) -> Json:
        access = self._access
        renewing = asyncio.create_task(self._keep_lease_alive(lease))
        try:
            await access.lease.LeaseGrant(pb.LeaseGrantRequest(ID=lease, TTL=TTL_S), timeout=access.timeout_s)
            request = LockRequest(name=f"{PREFIX}{lock}".encode(), lease=lease)
            lock_response = await access.lock.Lock(request, timeout=WAIT_S)
            holder = await access.kv.Range(pb.RangeRequest(key=lock_response.key), timeout=access.timeout_s)
        except grpc.aio.AioRpcError as error:
            # A definite failure even if the key was created, because the client will never act as the holder.
            raise DefiniteFailure(error.code().name) from error
        finally:
            renewing.cancel()
        if not holder.kvs:
            raise DefiniteFailure("the lease has ended")
        return holder.kvs[0].create_revision

    async def _keep_lease_alive(self, lease: int) -> None:
        while True:
            await asyncio.sleep(TTL_S / 3)
            with suppress(grpc.aio.AioRpcError, NoResponse):
                await keep_alive(self._access, lease)

    async def _hold_lock(self, lock: str, lease: int, token: int, pause_s: float, stopping: asyncio.Event) -> None:
        for _ in range(self._source.randint(1, HELD_MAX)):
            if stopping.is_set():
                break
            await asyncio.sleep(self._source.uniform(0, 2 * pause_s))
            if self._source.random() < RENEW_PROBABILITY:
                try:
                    await keep_alive(self._access, lease)
                except (grpc.aio.AioRpcError, NoResponse):
                    continue
            put = etcd.put_op(f"{PREFIX}{lock}.protected", str(token))
            write = self._txn_if_held(lock, lease, token, put)
            written = await self._process.record_call("fenced-write", lock, token, write)
            if written.outcome == "fail":
                return
        if self._source.random() < RELEASE_PROBABILITY:
            release = self._txn_if_held(lock, lease, token, etcd.delete_op(self._holder_key(lock, lease)))
            await self._process.record_call("release", lock, token, release)

    async def _txn_if_held(self, lock: str, lease: int, token: int, step: pb.RequestOp) -> Json:
        compare = etcd.build_equality_compare(self._holder_key(lock, lease), "create_revision", token)
        response = await self._access.kv.Txn(
            pb.TxnRequest(compare=[compare], success=[step]), timeout=self._access.timeout_s
        )
        if not response.succeeded:
            raise DefiniteFailure("the key is gone")
        return None

    async def _revoke_lease(self, lease: int) -> None:
        """Revokes the lease and ignores RPC errors, because an unrevoked lease eventually expires."""
        with suppress(grpc.aio.AioRpcError):
            await self._access.lease.LeaseRevoke(pb.LeaseRevokeRequest(ID=lease), timeout=self._access.timeout_s)

    def _holder_key(self, lock: str, lease: int) -> str:
        return f"{PREFIX}{lock}/{lease:x}"
