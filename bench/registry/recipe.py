"""The usual service discovery recipe on etcd. Each instance is a JSON key on a lease that it renews. Clients read or
watch the service's key range.
"""

import asyncio
import json
from collections.abc import Callable

import grpc.aio

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    PutRequest,
    RangeRequest,
    WatchCreateRequest,
    WatchRequest,
)
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub

TTL_S = 300


class Recipe:
    """A client on one channel."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._kv = KVStub(channel)
        self._lease = LeaseStub(channel)
        self._watch = WatchStub(channel)
        self.leases: list[int] = []

    async def register(self, service: str, instance: str, health: str = "passing") -> None:
        lease = (await self._lease.LeaseGrant(LeaseGrantRequest(TTL=TTL_S))).ID
        self.leases.append(lease)
        await self._put(service, instance, health, lease)

    async def set_health(self, service: str, instance: str, health: str) -> None:
        await self._put(service, instance, health, 0)

    async def _put(self, service: str, instance: str, health: str, lease: int) -> None:
        value = {
            "node": "node",
            "id": instance,
            "address": "10.1.2.3",
            "port": 8080,
            "tags": ["v1", "primary"],
            "health": health,
        }
        key = f"/services/{service}/{instance}".encode()
        await self._kv.Put(PutRequest(key=key, value=json.dumps(value).encode(), lease=lease))

    async def count_passing(self, service: str) -> int:
        key = f"/services/{service}/".encode()
        response = await self._kv.Range(RangeRequest(key=key, range_end=key[:-1] + b"0"))
        return sum(json.loads(pair.value)["health"] == "passing" for pair in response.kvs)

    async def send_heartbeats(self) -> None:
        """Renews all leases on one stream."""
        call = self._lease.LeaseKeepAlive()

        async def write() -> None:
            for lease in self.leases:
                await call.write(LeaseKeepAliveRequest(ID=lease))

        writer = asyncio.create_task(write())
        for _ in self.leases:
            await call.read()
        await writer
        call.cancel()

    async def watch(self, service: str, on_change: Callable[[], None], on_ready: Callable[[], None]) -> None:
        key = f"/services/{service}/".encode()
        call = self._watch.Watch()
        await call.write(WatchRequest(create_request=WatchCreateRequest(key=key, range_end=key[:-1] + b"0")))
        while True:
            response = await call.read()
            if response.created:
                on_ready()
            for event in response.events:
                json.loads(event.kv.value)
                on_change()
