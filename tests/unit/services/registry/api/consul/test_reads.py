import asyncio
import random
import tracemalloc
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from runtime.sim import SimLoop
from services.registry import limits
from services.registry.api.consul import reads
from services.registry.api.http import ConsulSettings
from services.registry.api.registry import RegistryServicer
from services.registry.metrics import RegistryCounters
from tests.unit.services.registry.api.local_registry import HttpReply, Registry


def run_simulated(main: Callable[[], Awaitable[Any]]) -> None:
    loop = SimLoop(random.Random(1))
    try:
        loop.run_until_complete(main())
    finally:
        loop.close()


async def test_large_responses_are_built_incrementally_and_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other tasks run between the steps."""
    monkeypatch.setattr(reads, "ITEMS_AT_ONCE", 10)
    registry = Registry()
    for number in range(200):
        await registry.register("web", ID=f"web-{number}", Tags=["odd"] if number % 2 else [], Check={"TTL": "9s"})
    turns = 0

    async def count() -> None:
        nonlocal turns
        while True:
            await asyncio.sleep(0)
            turns += 1

    counting = asyncio.create_task(count())
    every = "/v1/agent/services", "/v1/agent/checks", "/v1/health/service/web", "/v1/health/state/any"
    for target in (*every, "/v1/catalog/service/web", "/v1/sd/prometheus"):
        turns = 0
        first, second = await asyncio.gather(registry.get(target), registry.get(target))
        assert first.json == second.json
        assert len(first.json) == 200, target
        assert 15 < turns < 40, "one of them finds what the other has made"
        turns = 0
        assert (await registry.get(target)).body == first.body
        assert turns == 0
    odd = (await registry.get("/v1/agent/services?filter=odd+in+Tags")).json
    assert set(odd) == {f"web-{number}" for number in range(1, 200, 2)}
    counting.cancel()


async def timed_get(registry: Registry, target: str) -> tuple[float, HttpReply]:
    loop = asyncio.get_running_loop()
    begin_s = loop.time()
    answer = await registry.get(target)
    return loop.time() - begin_s, answer


def test_blocking_query_returns_only_on_relevant_change() -> None:
    async def main() -> None:
        registry = Registry()
        await registry.register("web", Port=80)
        index = (await registry.get("/v1/health/service/web")).index
        waiting = asyncio.create_task(timed_get(registry, f"/v1/health/service/web?index={index}&wait=60s"))
        await asyncio.sleep(5)
        await registry.register("db")
        await asyncio.sleep(5)
        assert not waiting.done()
        assert registry.consul.blocking_query_count == 1
        await registry.register("web", ID="web-2")
        took_s, answer = await waiting
        assert took_s == pytest.approx(10)
        assert answer.index > index
        assert len(answer.json) == 2
        assert registry.consul.blocking_query_count == 0

    run_simulated(main)


@pytest.mark.parametrize(
    ("query", "least_s", "most_s"),
    [
        ("&wait=16s", 16, 17),
        ("", 300, 300 * 17 / 16),
        ("&wait=0s", 300, 300 * 17 / 16),
        ("&wait=24h", 600, 600 * 17 / 16),
        ("&wait=-1s", 0, 0),
    ],
)
def test_blocking_query_times_out_with_jitter(query: str, least_s: float, most_s: float) -> None:
    async def main() -> None:
        registry = Registry()
        await registry.register("web")
        index = (await registry.get("/v1/health/service/web")).index
        seen = [await timed_get(registry, f"/v1/health/service/web?index={index}{query}") for _ in range(8)]
        assert all(least_s <= took_s <= most_s + 1e-6 for took_s, _ in seen)
        assert len({took_s for took_s, _ in seen}) == (8 if most_s else 1)
        assert {answer.index for _, answer in seen} == {index}
        assert all(len(answer.json) == 1 for _, answer in seen)

    run_simulated(main)


def test_missing_or_old_index_returns_immediately() -> None:
    async def main() -> None:
        registry = Registry()
        await registry.register("web")
        for query in ("", "?index=0", "?index=0&wait=1m", "?index=1&wait=1m", "?index="):
            took_s, answer = await timed_get(registry, f"/v1/health/service/web{query}")
            assert took_s == 0
            assert answer.status == 200

    run_simulated(main)


def test_future_index_returns_current_index_quickly() -> None:
    async def main() -> None:
        registry = Registry()
        took_s, answer = await timed_get(registry, "/v1/health/service/web?index=1000000&wait=60s")
        assert took_s <= 2
        assert answer.index < 1_000_000

    run_simulated(main)


def test_an_index_is_never_zero() -> None:
    async def main() -> None:
        registry = Registry()
        for path in ("health/service/none", "health/state/any", "catalog/services", "catalog/nodes", "health/node/x"):
            assert (await registry.get(f"/v1/{path}")).index >= 1

    run_simulated(main)


def test_cancelled_query_frees_its_waiter_slot() -> None:
    async def main() -> None:
        registry = Registry(ConsulSettings("127.0.0.1:8500", waiters_max=2))
        target = f"/v1/catalog/services?index={registry.catalogue.revision}&wait=10m"
        waiting = [asyncio.create_task(registry.get(target)) for _ in range(2)]
        await asyncio.sleep(1)
        refused = await registry.get(target)
        assert refused.status == 429
        assert "2 blocking queries are already waiting" in refused.text
        waiting[0].cancel()
        await asyncio.sleep(0.01)
        assert registry.consul.blocking_query_count == 1
        assert registry.catalogue.topics.waiter_count == 1
        next_one = asyncio.create_task(registry.get(target))
        await asyncio.sleep(1)
        assert registry.consul.blocking_query_count == 2
        for task in (waiting[1], next_one):
            task.cancel()
        await asyncio.sleep(0.01)
        assert (registry.consul.blocking_query_count, registry.catalogue.topics.waiter_count) == (0, 0)

    run_simulated(main)


def test_shutdown_completes_all_blocking_queries() -> None:
    async def main() -> None:
        registry = Registry()
        await registry.register("web")
        waiting = [
            asyncio.create_task(
                timed_get(registry, f"/v1/health/service/web?index={registry.catalogue.revision}&wait=10m")
            )
            for _ in range(3)
        ]
        await asyncio.sleep(1)
        registry.consul.end_blocking_queries()
        for took_s, answer in await asyncio.gather(*waiting):
            assert took_s == pytest.approx(1)
            assert len(answer.json) == 1
        took_s, _ = await timed_get(registry, f"/v1/health/service/web?index={registry.catalogue.revision}&wait=10m")
        assert took_s == 0

    run_simulated(main)


async def test_response_cache_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "BYTES_MAX", 5 * reads.ENTRY_BYTES)
    registry = Registry()
    await registry.register("web", Tags=["a"])
    for number in range(20):
        await registry.get(f"/v1/health/service/web?tag=t{number}")
    kept = registry.consul.reading.answers
    assert len(kept) == 4
    await registry.get("/v1/health/service/web?tag=t19")
    assert len(kept) == 4


async def test_a_listing_stops_at_its_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESPONSE_BYTES_MAX", 100_000)
    registry = Registry()
    for number in range(20):
        await registry.register("web", ID=f"web-{number}", Tags=["x" * 1000], Checks=[{"TTL": "9s"}] * 8)
    encode = reads.encode
    encoded = []
    monkeypatch.setattr(reads, "encode", lambda item: (encoded.append(item), encode(item))[1])
    rejected = await registry.get("/v1/health/service/web")
    assert (rejected.status, b"exceeds 100000 bytes" in rejected.body) == (500, True)
    assert len(encoded) < 12
    assert len((await registry.get("/v1/catalog/service/web")).json) == 20
    assert (await registry.get("/v1/catalog/service/web?pretty")).status == 500


def test_a_batch_of_large_items_ends_early() -> None:
    items = reads.LazyItems({"Tags": "x" * (reads.BYTES_AT_ONCE // 2)} for _ in range(5))
    assert [part.count(b"Tags") for part in iter(items.encode_batch, None)] == [2, 2, 1]


async def registry_with_large_listing() -> Registry:
    """Returns a registry in which the health listing of `web` has about 9 MB."""
    registry = Registry()
    for number in range(10):
        await registry.register("web", ID=f"web-{number}", Tags=["x" * 100_000], Checks=[{"TTL": "900s"}] * 8)
    return registry


async def test_agent_health_waits_for_the_memory_budget() -> None:
    registry = await registry_with_large_listing()
    budget = registry.consul.reading.budget
    budget.charge(budget.bytes_max)
    waiting = asyncio.create_task(registry.get("/v1/agent/health/service/name/web"))
    while not (budget.waiting_count or waiting.done()):
        await asyncio.sleep(0)
    assert not waiting.done()
    budget.release(budget.bytes_max)
    assert len((await waiting).json) == 10


async def test_agent_health_has_the_status_of_its_body_after_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "ITEMS_AT_ONCE", 1)
    registry = Registry()
    target = "/v1/agent/health/service/name/web"
    for name in "ab":
        await registry.register("web", ID=name, Checks=[{"TTL": "900s", "CheckID": name, "Status": "passing"}])
    async with registry.consul.reading._multi_batch_encoding:
        waiting = [asyncio.create_task(registry.get(target)) for _ in range(2)]
        await asyncio.sleep(0)
        await registry.put("/v1/agent/check/fail/a")
    for reply in await asyncio.gather(*waiting):
        assert (reply.status, [each["AggregatedStatus"] for each in reply.json]) == (503, ["critical", "passing"])
    await registry.put("/v1/agent/check/pass/a")
    assert (await registry.get(target)).status == 200
    assert len(registry.consul.reading.answers) == 1


async def test_a_grpc_listing_is_encoded_when_the_memory_budget_admits_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "LARGE_RESPONSE_BYTES", 100_000)
    registry = await registry_with_large_listing()
    servicer = RegistryServicer(
        registry.catalogue,
        registry.registrar,
        lambda: None,
        RegistryCounters(),
        node="n",
        watchers_max=9,
        waiting_max=9,
    )
    servicer.budget.charge(servicer.budget.bytes_max)
    waiting = asyncio.create_task(servicer.list_instances(pb.ListInstancesRequest(service="web")))
    await asyncio.sleep(0)
    await registry.register("web", ID="web-10")
    servicer.budget.release(servicer.budget.bytes_max)
    assert len(pb.ListInstancesResponse.FromString(await waiting).endpoints) == 11


async def test_queued_listings_hold_no_memory() -> None:
    registry = await registry_with_large_listing()

    async def get_size(number: int) -> int:
        return len((await registry.get(f"/v1/health/service/web?filter=Service.Port!={number}")).body)

    tracemalloc.start()
    try:
        sizes = await asyncio.gather(*map(get_size, range(1, 21)))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert min(sizes) > 9_000_000
    assert peak < reads.BYTES_MAX + 3 * max(sizes)


def test_only_large_listings_wait_for_the_memory_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reads, "ITEMS_AT_ONCE", 2)

    async def main() -> None:
        registry = await registry_with_large_listing()
        reading = registry.consul.reading
        reading.budget.charge(reading.budget.bytes_max)
        targets = [f"/v1/health/service/web?filter=Service.Port!={number}" for number in range(1, 5)]
        waiting = [asyncio.create_task(registry.get(target)) for target in targets]
        await asyncio.sleep(10)
        assert not any(task.done() for task in waiting)
        assert len(reading.answers) == 1, "only the first one is encoded"
        took_s, small = await timed_get(registry, "/v1/catalog/service/web")
        assert (took_s, len(small.json)) == (0, 10)

        waiting[0].cancel()
        waiting[2].cancel()
        await asyncio.sleep(1)
        await registry.register("web", ID="web-10")
        reading.budget.release(reading.budget.bytes_max)
        earlier, later = await asyncio.gather(waiting[1], waiting[3])
        assert (len(earlier.json), len(later.json)) == (10, 11)
        assert earlier.index < later.index
        assert reading.budget.held == 0

    run_simulated(main)
