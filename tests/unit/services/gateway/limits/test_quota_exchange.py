"""Tests two gateways that share rate limits through a kv node."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from cluster.clients.kv import KvClient
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest
from net.resilience import SharedTokenBucketLimiter
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.gateway.limits.options import RateLimitOptions
from services.gateway.limits.quota_exchange import PREFIX, QuotaExchange
from services.gateway.limits.rates import LimiterRegistry
from tests.local_kv import LocalNode
from tests.waiting import until

QUOTA = 5000
HOURLY = RateLimitOptions(quota=QUOTA, window_s=3600)
CLOCK = SystemClock()


class Gateway:
    def __init__(self, address: str) -> None:
        limiters = LimiterRegistry(are_shared=True)
        limiter = limiters.get_or_create("route", HOURLY)
        assert isinstance(limiter, SharedTokenBucketLimiter)
        self.limits: SharedTokenBucketLimiter[str] = limiter
        kv = KvClient([address], net=EventLoopNet(), random=SystemRandomness(), clock=CLOCK, within_s=0.5)
        self.exchange = QuotaExchange(kv, limiters, CLOCK)

    def take(self, count: int) -> int:
        """Makes `count` requests and returns how many are admitted."""
        return sum(self.limits.try_acquire("a", CLOCK.monotonic_s()).is_admitted for _ in range(count))

    @asynccontextmanager
    async def running(self) -> AsyncIterator["Gateway"]:
        task = asyncio.create_task(self.exchange.run())
        yield self
        task.cancel()
        await asyncio.wait([task])
        await self.exchange.close()


@pytest.mark.slow
async def test_quota_usage_is_shared_until_gateway_stops() -> None:
    async with LocalNode.start(clock=CLOCK, random=SystemRandomness()) as kv, Gateway(kv.address).running() as first:
        async with Gateway(kv.address).running() as second:
            assert second.take(QUOTA + 1) == QUOTA
            await until(lambda: first.take(1) == 0, "the first has heard of it", within_s=5.0)  # 25 s without sharing.
            kv.replica.set_leader(0)
            await until(lambda: first.exchange.fault != "", "kv does not answer")
            assert first.take(1) == 0
            kv.replica.set_leader(kv.replica.member_id)
            await until(lambda: first.exchange.fault == "", "kv answers again")
            assert first.take(1) == 0
        await until(lambda: first.take(1) == 1, "what the second had is free")


async def test_low_usage_is_not_written_to_kv() -> None:
    async with LocalNode.start(clock=CLOCK, random=SystemRandomness()) as kv, Gateway(kv.address).running() as gateway:
        assert gateway.take(QUOTA // 20) == QUOTA // 20
        for _ in range(2):
            await gateway.exchange.exchange_usage()
        assert gateway.exchange.fault == ""
        assert kv.machine.store.revision == 1


async def test_undecodable_record_is_ignored() -> None:
    async with LocalNode.start(clock=CLOCK, random=SystemRandomness()) as kv, Gateway(kv.address).running() as gateway:
        await kv.kv.Put(PutRequest(key=PREFIX + b"other", value=b"\x81\xa1\xff\x80"))
        assert gateway.take(QUOTA // 2) == QUOTA // 2
        await gateway.exchange.exchange_usage()
        assert gateway.exchange.fault == ""
