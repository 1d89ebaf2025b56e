"""`etcdctl lock` and the lock service exclude each other, and the service's tokens fence `etcdctl txn`.

Uses real processes: three kv members, two lock processes and Debian's etcdctl.
"""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import grpc.aio
import pytest

from cluster.clients.lock import Grant, Locks, NotGranted
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest, LockResponse, UnlockRequest
from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockStub
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.waiting import until

if TYPE_CHECKING:
    from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockAsyncStub

WAIT_S = 20.0


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path_factory.mktemp("lock"), services="lock")
    yield cluster
    cluster.close()


@pytest.fixture
async def stack() -> AsyncIterator[AsyncExitStack]:
    async with AsyncExitStack() as entered:
        yield entered


async def client(running: OrreryCluster, stack: AsyncExitStack, *, ttl_s: int = 60) -> Locks:
    locks = Locks(
        running.lock_addresses,
        clock=SystemClock(),
        random=SystemRandomness(),
        net=EventLoopNet(),
        ttl_s=ttl_s,
        lock_delay_s=0,
    )
    return await stack.enter_async_context(locks)


async def command(running: OrreryCluster, *arguments: str) -> str:
    """Runs an `orrery` command in a thread, so that the clients can keep renewing their sessions."""
    return await asyncio.to_thread(running.command, *arguments)


async def etcdctl(running: OrreryCluster, *arguments: str, stdin: str | None = None) -> "asyncio.subprocess.Process":
    process = await asyncio.create_subprocess_exec(
        "etcdctl",
        *("--endpoints", ",".join(running.client_addresses)),
        *arguments,
        env={**os.environ, "ETCDCTL_API": "3"},
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
    )
    if stdin is not None:
        assert process.stdin is not None
        process.stdin.write(stdin.encode())
        process.stdin.close()
    return process


async def read_line(process: "asyncio.subprocess.Process") -> str:
    assert process.stdout is not None
    async with asyncio.timeout(WAIT_S):
        return (await process.stdout.readline()).decode().strip()


@asynccontextmanager
async def locked_by_etcdctl(running: OrreryCluster, name: str) -> AsyncIterator[str]:
    """Holds a lock with `etcdctl lock NAME` for the duration of the block, and yields its key."""
    process = await etcdctl(running, "lock", name)
    try:
        key = await read_line(process)
        assert key.startswith(f"{name}/"), key
        yield key
        process.send_signal(signal.SIGINT)
        await process.wait()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def wait_for_queue_length(locks: Locks, name: str, entries: int) -> None:
    async def has_length() -> bool:
        return len(await locks.inspect(name)) == entries

    await until(has_length, f"{entries} entries in the queue of {name}", WAIT_S)


@pytest.mark.usefixtures("etcdctl")
async def test_etcdctl_holder_blocks_service_clients(running: OrreryCluster, stack: AsyncExitStack) -> None:
    locks = await client(running, stack)
    async with locked_by_etcdctl(running, "one") as key:
        place = (await locks.inspect("one"))[0]
        assert (place.key.decode(), place.mode, place.granted) == (key, "foreign", True)
        for shared in (False, True):
            with pytest.raises(NotGranted):
                await _try_acquire(locks, "one", shared=shared)
        waiting = asyncio.create_task(locks.acquire("one"))
        await wait_for_queue_length(locks, "one", 2)
        assert not waiting.done()
    async with asyncio.timeout(WAIT_S):
        grant = await waiting
    assert grant.token > place.token
    await locks.release(grant)


async def run(running: OrreryCluster, *arguments: str) -> None:
    process = await etcdctl(running, *arguments)
    async with asyncio.timeout(WAIT_S):
        assert await process.wait() == 0


NAMES = ["beneath", "beneath/1f", "beneath/"]
"""Lock names whose key prefixes are nested, or appear to be."""


@pytest.mark.usefixtures("etcdctl")
@pytest.mark.parametrize("name", NAMES)
async def test_nested_keys_neither_grant_nor_block_the_lock(
    running: OrreryCluster, stack: AsyncExitStack, name: str
) -> None:
    locks = await client(running, stack)
    others = await client(running, stack)
    async with locked_by_etcdctl(running, name) as key:
        await run(running, "put", f"{name}/colour", "green")
        async with others.hold(f"{name}/dock"):
            assert [place.key.decode() for place in await locks.inspect(name)] == [key]
            with pytest.raises(NotGranted):
                await _try_acquire(locks, name, shared=False)
            waiting = asyncio.create_task(locks.acquire(name))
            await wait_for_queue_length(locks, name, 2)
            assert not waiting.done()
    async with asyncio.timeout(WAIT_S):
        grant = await waiting
    # etcdctl mistakes the user's older key for a waiter. It waits longer than necessary, which is safe.
    process = await etcdctl(running, "lock", name, "echo", "got it")
    await wait_for_queue_length(locks, name, 2)
    with pytest.raises(NotGranted):
        await _try_acquire(others, name, shared=True)
    await locks.release(grant)
    await run(running, "del", f"{name}/colour")
    assert await read_line(process) == "got it"
    assert await process.wait() == 0


@pytest.mark.usefixtures("etcdctl")
async def test_v3lock_clients_share_the_fifo_queue(running: OrreryCluster, stack: AsyncExitStack) -> None:
    """v3lockpb clients, etcdctl and the lock service share one FIFO queue."""
    locks = await client(running, stack)
    channel = await stack.enter_async_context(grpc.aio.insecure_channel(running.client_addresses[1]))
    server: LockAsyncStub = LockStub(channel)

    async def lock() -> LockResponse:
        return await server.Lock(LockRequest(name=b"three"))

    first = await lock()
    ours = asyncio.create_task(locks.acquire("three"))
    await wait_for_queue_length(locks, "three", 2)
    second = asyncio.create_task(lock())
    await wait_for_queue_length(locks, "three", 3)
    theirs = await etcdctl(running, "lock", "three", "echo", "got it")
    await wait_for_queue_length(locks, "three", 4)
    third = asyncio.create_task(lock())
    await wait_for_queue_length(locks, "three", 5)
    assert [place.granted for place in await locks.inspect("three")] == [True, False, False, False, False]
    async with asyncio.timeout(WAIT_S):
        await server.Unlock(UnlockRequest(key=first.key))
        grant = await ours
        assert not second.done()
        await locks.release(grant)
        held = await second
        assert not third.done()
        await server.Unlock(UnlockRequest(key=held.key))
        assert await read_line(theirs) == "got it"
        await server.Unlock(UnlockRequest(key=(await third).key))
        await theirs.wait()
    assert await locks.inspect("three") == []


async def _try_acquire(locks: Locks, name: str, *, shared: bool) -> None:
    async with locks.hold(name, wait_s=0, shared=shared):
        pass


@pytest.mark.usefixtures("etcdctl")
@pytest.mark.parametrize("kind", ["exclusive", "shared", "semaphore"])
async def test_service_holder_blocks_etcdctl(running: OrreryCluster, stack: AsyncExitStack, kind: str) -> None:
    locks = await client(running, stack)
    name = f"two-{kind}"
    holding = locks.permit(name, 3) if kind == "semaphore" else locks.hold(name, shared=kind == "shared")
    async with holding:
        process = await etcdctl(running, "lock", name, "echo", "got it")
        await wait_for_queue_length(locks, name, 2)
        assert process.returncode is None
        assert not (await locks.inspect(name))[1].granted
    assert await read_line(process) == "got it"
    assert await process.wait() == 0


@pytest.mark.usefixtures("etcdctl")
async def test_etcdctl_and_service_acquire_in_fifo_order(
    running: OrreryCluster, stack: AsyncExitStack, tmp_path: Path
) -> None:
    """etcdctl and lock service clients alternate, and acquire the lock in FIFO order."""
    locks = [await client(running, stack) for _ in range(3)]
    order = tmp_path / "order"  # Each client appends its name while it holds the lock.
    first = await locks[0].acquire("queue")

    async def ours(index: int) -> Grant:
        grant = await locks[index].acquire("queue")
        with order.open("a") as file:
            print(f"service {index}", file=file)
        await locks[index].release(grant)
        return grant

    async def theirs(index: int) -> None:
        process = await etcdctl(running, "lock", "queue", "--", "sh", "-c", f'echo etcdctl {index} >>"$0"', str(order))
        assert await process.wait() == 0

    tasks: list[asyncio.Task[object]] = []
    for index in (1, 2):
        tasks.append(asyncio.create_task(theirs(index)))
        await wait_for_queue_length(locks[0], "queue", len(tasks) + 1)
        tasks.append(asyncio.create_task(ours(index)))
        await wait_for_queue_length(locks[0], "queue", len(tasks) + 1)
    await locks[0].release(first)
    async with asyncio.timeout(WAIT_S):
        await asyncio.gather(*tasks)
    assert order.read_text().splitlines() == ["etcdctl 1", "service 1", "etcdctl 2", "service 2"]


@pytest.mark.usefixtures("etcdctl")
async def test_fencing_token_guards_etcdctl_txn(running: OrreryCluster, stack: AsyncExitStack) -> None:
    """Runs the example from services/lock/README.md."""
    locks = await client(running, stack)
    stale = await locks.acquire("reports")

    async def write(grant: Grant, value: str) -> str:
        text = f'create("{grant.key.decode()}") = "{grant.token}"\n\nput report {value}\n\nget report\n\n'
        process = await etcdctl(running, "txn", stdin=text)
        outcome = await read_line(process)
        await process.wait()
        return outcome

    assert await write(stale, "first") == "SUCCESS"
    await locks.release(stale)
    assert await write(stale, "late") == "FAILURE"
    fresh = await locks.acquire("reports")
    assert fresh.token > stale.token
    assert await write(stale, "late") == "FAILURE"
    assert await write(fresh, "second") == "SUCCESS"
    shown = await etcdctl(running, "get", "report", "--print-value-only")
    assert await read_line(shown) == "second"
    assert await shown.wait() == 0
    await locks.release(fresh)


@pytest.mark.usefixtures("etcdctl")
async def test_elections_interoperate_with_etcdctl(running: OrreryCluster, stack: AsyncExitStack) -> None:
    locks = await client(running, stack)
    async with locks.lead("chair", b"ours"):
        process = await etcdctl(running, "elect", "chair", "theirs")
        await wait_for_queue_length(locks, "chair", 2)
        listener = await etcdctl(running, "elect", "-l", "chair")
        assert (await read_line(listener)).startswith("chair/")
        assert await read_line(listener) == "ours"
    assert (await read_line(process)).startswith("chair/")
    leader = await locks.leader("chair")
    assert leader is not None
    assert leader.value == b"theirs"
    for each in (process, listener):
        each.kill()
        await each.wait()


async def test_locks_survive_lock_process_kill(running: OrreryCluster, stack: AsyncExitStack) -> None:
    locks = [await client(running, stack, ttl_s=10) for _ in range(4)]
    held = [await each.acquire(f"own-{index}") for index, each in enumerate(locks)]
    first = await locks[0].acquire("hot")
    waiting = [asyncio.create_task(each.acquire("hot")) for each in locks[1:]]
    await wait_for_queue_length(locks[0], "hot", 4)
    before = [place.token for place in await locks[0].inspect("hot")]
    try:
        for node in ("lock-1", "lock-2"):
            await command(running, "kill", node)
            assert [place.token for place in await locks[0].inspect("hot")] == before
            await command(running, "start", node)
        await locks[0].release(first)
        tokens = []
        async with asyncio.timeout(WAIT_S):
            pending = dict(zip(waiting, locks[1:], strict=True))
            while pending:
                done, _ = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    grant = await task
                    tokens.append(grant.token)
                    await pending.pop(task).release(grant)
        assert tokens == before[1:]
        assert all(grant.is_held for grant in held)
    finally:
        for task in waiting:
            task.cancel()


async def test_locks_survive_kv_leader_kill(running: OrreryCluster, stack: AsyncExitStack) -> None:
    locks = [await client(running, stack, ttl_s=10) for _ in range(2)]
    held = await locks[0].acquire("own")
    waiting = asyncio.create_task(locks[1].acquire("own"))
    await wait_for_queue_length(locks[0], "own", 2)
    leader = (await asyncio.to_thread(running.wait_for_role, "kv"))["node"]
    await command(running, "kill", leader)
    try:
        async with asyncio.timeout(WAIT_S):
            other = await locks[0].acquire("during")
            await locks[0].release(other)
            assert held.is_held
            await locks[0].release(held)
            grant = await waiting
        assert grant.token > held.token
    finally:
        await command(running, "start", leader)
