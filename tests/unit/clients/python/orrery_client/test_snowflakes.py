"""Tests that leased Snowflake IDs stay unique across pauses, forks, skewed clocks and reused worker IDs."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import orrery_client
from orrery_client import AsyncIds, AsyncKv, AsyncOrrery, IdsExhausted, Orrery, Unavailable, parse_snowflake
from runtime.real import SystemClock, SystemRandomness
from tests.local_kv import LocalNode
from tests.waiting import until

NOW_S = 1_800_000_000.0
ONE_WORKER = range(7, 8)
LONG_TTL_S = 600
OWNER = "orrery/ids/default/7/owner"
PAUSED_PROGRAM = """
import sys
from orrery_client import Ids, Unavailable
with Ids(sys.argv[1]) as client, client.snowflakes(ttl_s=3, workers=range(7, 8)) as ids:
    for _ in sys.stdin:
        try:
            print(ids.next(), flush=True)
        except Unavailable as error:
            print(error, flush=True)
"""
FORKED_PROGRAM = """
import os, sys
from orrery_client import Ids, parse_snowflake
with Ids(sys.argv[1]) as client, client.snowflakes(ttl_s=600) as ids:
    worker = parse_snowflake(ids.next()).worker
    if os.fork() == 0:
        try:
            ids.next()
        except RuntimeError as error:
            print("forked" in str(error))
        with Ids(sys.argv[1]) as own_client, own_client.snowflakes() as own:
            print(parse_snowflake(own.next()).worker != worker, flush=True)
        os._exit(0)
    os.wait()
    print(parse_snowflake(ids.next()).worker == worker)
"""


class FrozenClock:
    """The clocks of a suspended virtual machine: they advance only when a test sets them."""

    def __init__(self, now_s: float = NOW_S) -> None:
        self.now_s = now_s
        self.uptime_s = 1.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.uptime_s


@pytest.fixture
async def address() -> AsyncIterator[str]:
    async with LocalNode.start(clock=SystemClock(), random=SystemRandomness()) as node:
        yield node.address


@pytest.fixture
async def kv(address: str) -> AsyncIterator[AsyncKv]:
    async with AsyncKv(address) as opened:
        yield opened


@contextlib.asynccontextmanager
async def generator(address: str, clock: FrozenClock, workers: range = ONE_WORKER) -> AsyncIterator[Any]:
    async with AsyncIds(address, clock=clock) as client, client.snowflakes(ttl_s=LONG_TTL_S, workers=workers) as ids:
        yield ids


@contextlib.asynccontextmanager
async def process(program: str, address: str) -> AsyncIterator[Any]:
    environment = {**os.environ, "PYTHONPATH": str(Path(orrery_client.__file__).parents[1])}
    pipe = asyncio.subprocess.PIPE
    child = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, address, stdin=pipe, stdout=pipe, env=environment
    )
    try:
        yield child
    finally:
        if child.returncode is None:
            child.kill()
        await child.communicate(b"")


async def expire_lease(kv: AsyncKv, key: str = OWNER) -> None:
    owner = await kv.get(key)
    assert owner is not None
    await kv._client.revoke(int(owner.value))


async def test_concurrent_generators_get_different_workers_until_none_is_free(address: str) -> None:
    async with AsyncOrrery(address) as orrery, contextlib.AsyncExitStack() as stack:
        scopes = [orrery.ids.snowflakes(ttl_s=LONG_TTL_S, workers=range(8)) for _ in range(9)]
        generators = await asyncio.gather(*map(stack.enter_async_context, scopes[:8]))
        assert {parse_snowflake(await each.next()).worker for each in generators} == set(range(8))
        with pytest.raises(Unavailable, match="all 8 worker IDs"):
            await stack.enter_async_context(scopes[8])
        await stack.enter_async_context(orrery.ids.snowflakes("other", workers=range(8)))
    with pytest.raises(RuntimeError, match="closed"):
        await generators[0].next()


@pytest.mark.slow
async def test_a_paused_process_stops_using_its_worker_id(address: str, kv: AsyncKv) -> None:
    async def ask() -> str:
        child.stdin.write(b"\n")
        return (await child.stdout.readline()).decode().strip()

    async def is_free() -> bool:
        return await kv.get(OWNER) is None

    async with process(PAUSED_PROGRAM, address) as child:
        before = int(await ask())
        child.send_signal(signal.SIGSTOP)
        await until(is_free, within_s=60)
        # The successor's clock shows the time of an ID that the paused process has already returned.
        async with generator(address, FrozenClock(parse_snowflake(before).timestamp_ms / 1000)) as successor:
            during = [await successor.next()]
            child.send_signal(signal.SIGCONT)
            assert "are in use" in await ask()
            during += [await successor.next() for _ in range(10_000)]
        after = int(await ask())
    assert before < during[0] < during[-1] < after


async def test_a_holder_that_misses_its_expiry_is_fenced_by_its_reservation(address: str, kv: AsyncKv) -> None:
    clock = FrozenClock()
    async with generator(address, clock) as stale:
        await expire_lease(kv)
        async with generator(address, FrozenClock()) as successor:
            first = await successor.next()
            clock.now_s += LONG_TTL_S - 0.0005
            assert max([await stale.next() for _ in range(4096)]) < first
            with pytest.raises(Unavailable, match="are in use"):
                await stale.next()
            last = await successor.next()
        assert await stale.next() > last


async def test_a_stale_holder_cannot_shrink_its_successors_reservation(address: str, kv: AsyncKv) -> None:
    async with contextlib.AsyncExitStack() as stack:
        async with generator(address, FrozenClock()):
            await expire_lease(kv)
            issued = await (await stack.enter_async_context(generator(address, FrozenClock()))).next()
        await expire_lease(kv)
        async with generator(address, FrozenClock()) as third:
            assert await third.next() > issued


async def test_a_released_worker_id_continues_after_its_last_timestamp(address: str) -> None:
    async with generator(address, FrozenClock()) as ids:
        last = parse_snowflake(await ids.next())
    for _ in range(2):  # A holder that generates nothing must not move the reservation back.
        async with generator(address, FrozenClock(NOW_S - 3600)):
            pass
    async with generator(address, FrozenClock(NOW_S - 3600)) as ids:
        assert parse_snowflake(await ids.next()) == (last.timestamp_ms + 1, 7, 0)


async def test_a_worker_id_that_a_fast_clock_has_used_is_avoided(address: str) -> None:
    async with generator(address, FrozenClock(NOW_S + 86400)) as ids:
        await ids.next()
    for step in range(5):
        async with generator(address, FrozenClock(NOW_S + step), range(7, 9)) as ids:
            assert parse_snowflake(await ids.next()) == ((NOW_S + step) * 1000, 8, 0)


async def test_ids_increase_across_clock_steps_and_changes_of_worker(address: str, kv: AsyncKv) -> None:
    clock = FrozenClock()
    async with generator(address, clock, range(1024)) as ids:
        values = []
        for wall_step_s, uptime_step_s in [(0, 0), (10_000, 0), (-20_000, 0), *[(0, LONG_TTL_S)] * 5]:
            clock.now_s += wall_step_s
            clock.uptime_s += uptime_step_s
            values.append(await ids.next())
    assert values == sorted(set(values))
    assert len({parse_snowflake(each).worker for each in values[:3]}) == 1
    assert not [record for record in await kv.scan("orrery/ids/") if record.key.endswith("owner")]


async def test_the_reservation_is_extended_in_the_background(address: str, kv: AsyncKv) -> None:
    clock = FrozenClock()
    async with AsyncIds(address, clock=clock) as client, client.snowflakes(ttl_s=2) as ids:
        clock.now_s += 100
        assert ids.next_nowait() is None
        await until(ids.next_nowait)


async def test_a_write_with_an_unknown_outcome_grants_nothing(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    commit = AsyncKv._commit
    failures = [True, False, True]

    async def lose_response(*args: Any, **kwargs: Any) -> Any:
        response = await commit(*args, **kwargs)
        if failures and failures.pop():
            raise Unavailable("the response was lost")
        return response

    monkeypatch.setattr(AsyncKv, "_commit", lose_response)
    clock = FrozenClock()
    async with generator(address, clock) as ids:
        first = await ids.next()
        clock.now_s += 10_000
        with pytest.raises(Unavailable, match="lost"):
            await ids.next()
        assert ids.next_nowait() is None
        assert await ids.next() > first


async def test_waiting_callers_share_one_failed_renewal(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = FrozenClock()
    requests = []

    async def time_out(_: AsyncKv, key: str) -> None:
        requests.append(key)
        await asyncio.sleep(0)
        raise Unavailable("no member responded")

    async with generator(address, clock) as ids:
        clock.now_s += 10_000
        with monkeypatch.context() as patch:
            patch.setattr(AsyncKv, "get", time_out)
            results = await asyncio.gather(*(ids.next() for _ in range(20)), return_exceptions=True)
        assert ({type(each) for each in results}, len(requests)) == ({Unavailable}, 1)
        assert len(set(await asyncio.gather(*(ids.next() for _ in range(20))))) == 20


async def test_a_call_does_not_share_an_earlier_search_for_a_free_worker_id(
    address: str, kv: AsyncKv, monkeypatch: pytest.MonkeyPatch
) -> None:
    scan = AsyncKv.scan
    has_scanned = asyncio.Event()
    may_respond = asyncio.Event()

    async def delay_response(*args: Any) -> Any:
        records = await scan(*args)
        has_scanned.set()
        await may_respond.wait()
        return records

    clock = FrozenClock()
    async with generator(address, clock) as ids:
        await expire_lease(kv)
        clock.uptime_s += LONG_TTL_S
        async with generator(address, FrozenClock()):
            monkeypatch.setattr(AsyncKv, "scan", delay_response)
            early = asyncio.create_task(ids.next())
            await has_scanned.wait()
        late = asyncio.create_task(ids.next())
        await asyncio.sleep(0)
        may_respond.set()
        with pytest.raises(Unavailable, match="are in use"):
            await early
        assert parse_snowflake(await late).worker == 7


async def test_a_forked_child_needs_its_own_worker_id(address: str) -> None:
    async with process(FORKED_PROGRAM, address) as child:
        assert (await child.communicate())[0].split() == [b"True"] * 3


async def test_threads_share_a_blocking_generator(address: str) -> None:
    def generate() -> list[list[int]]:
        with Orrery(address) as orrery, orrery.ids.snowflakes() as ids, ThreadPoolExecutor(4) as pool:
            return list(pool.map(lambda _: [ids.next() for _ in range(20_000)], range(4)))

    batches = await asyncio.to_thread(generate)
    assert all(batch == sorted(batch) for batch in batches)
    assert len({value for batch in batches for value in batch}) == 80_000


@pytest.mark.parametrize(
    "options", [{"name": ""}, {"name": "a/b"}, {"ttl_s": 0}, {"workers": range(0)}, {"workers": range(1025)}]
)
async def test_invalid_arguments_are_rejected(address: str, options: dict[str, Any]) -> None:
    async with AsyncIds(address) as client:
        with pytest.raises(ValueError, match="must be"):
            await client.snowflakes(**options).__aenter__()


async def test_a_worker_id_reserved_beyond_the_epoch_raises_instead_of_renewing_forever(address: str) -> None:
    for clock in (FrozenClock(5e9), FrozenClock()):  # The first clock reads the year 2128.
        async with AsyncIds(address, clock=clock) as client, client.snowflakes(workers=ONE_WORKER) as ids:
            with pytest.raises(IdsExhausted):
                ids.next_nowait()
