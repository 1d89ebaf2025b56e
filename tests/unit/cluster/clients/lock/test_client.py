"""Tests of the lock client against real lock service processes."""

import asyncio
import ssl
from collections.abc import Callable

import grpc
import pytest

from cluster.clients.lock import Grant, Leader, LockLost, LockRefused, Locks, LockUnavailable, NotGranted
from cluster.discovery import StaticSource, failover
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    DeleteRangeRequest,
    LeaseRevokeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
)
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.services.lock.local_service import LocalLockService
from tests.waiting import until


async def until_waiting(locks: Locks, name: str, entries: int) -> None:
    async def has_entry_count() -> bool:
        return len(await locks.inspect(name)) == entries

    await until(has_entry_count, f"{entries} entries in the queue of {name}")


async def test_closing_client_fails_pending_acquire(service: LocalLockService) -> None:
    one = await service.locks()
    async with one.hold("a"):
        net = EventLoopNet()
        clock = SystemClock()
        random = SystemRandomness()
        async with Locks(service.endpoints, net=net, clock=clock, random=random) as two:
            waiting = asyncio.create_task(two.acquire("a"))
            await until_waiting(one, "a", 2)
        async with asyncio.timeout(5):
            with pytest.raises(LockUnavailable, match="closed"):
                await waiting


async def test_lock_is_held_inside_context(service: LocalLockService) -> None:
    one = await service.locks(owner="one")
    two = await service.locks()
    async with one.hold("a") as grant:
        assert grant.is_held
        assert grant.token == grant.oldest_token
        place = (await two.inspect("a"))[0]
        assert (place.owner, place.token, place.key) == ("one", grant.token, grant.key)
        for wait_s in (0, 0.05):
            with pytest.raises(NotGranted):
                async with two.hold("a", wait_s=wait_s):
                    pass
    async with two.hold("a", wait_s=0) as later:
        assert later.token > grant.token


async def test_exception_releases_lock_and_propagates(service: LocalLockService) -> None:
    one = await service.locks()
    with pytest.raises(ZeroDivisionError):
        async with one.hold("a"):
            raise ZeroDivisionError
    assert await one.inspect("a") == []


async def test_cancelled_waiter_is_not_granted_lock(service: LocalLockService) -> None:
    one, two, three = [await service.locks() for _ in range(3)]
    async with one.hold("a"):
        second = asyncio.create_task(two.acquire("a"))
        await until_waiting(one, "a", 2)
        third = asyncio.create_task(three.acquire("a"))
        await until_waiting(one, "a", 3)
        second.cancel()
        with pytest.raises(asyncio.CancelledError):
            await second
    assert (await third).is_held


async def test_lock_excludes_other_tasks_and_is_reentrant(service: LocalLockService) -> None:
    locks = await service.locks()
    inside = 0

    async def work() -> int:
        nonlocal inside
        async with locks.hold("a") as outer, locks.hold("a") as inner:
            assert inner.token == outer.token
            inside += 1
            assert inside == 1
            await asyncio.sleep(0.01)
            inside -= 1
            return outer.token

    tokens = await asyncio.gather(*(work() for _ in range(5)))
    assert list(tokens) == sorted(set(tokens))
    async with locks.hold("a"):
        blocked = asyncio.create_task(_try_lock(locks, "a"))
        with pytest.raises(NotGranted, match="this client holds it"):
            await blocked


async def _try_lock(locks: Locks, name: str) -> None:
    async with locks.hold(name, wait_s=0):
        pass


async def test_shared_locks_and_semaphores(service: LocalLockService) -> None:
    one = await service.locks()
    two = await service.locks()
    async with one.hold("a", shared=True) as first, two.hold("a", shared=True) as second:
        assert second.token > first.token == second.oldest_token
        with pytest.raises(NotGranted):
            await _try_lock(await service.locks(), "a")
    async with one.permit("s", 2), one.permit("s", 2):
        with pytest.raises(NotGranted):
            async with two.permit("s", 2, wait_s=0):
                pass
    async with two.permit("s", 2, permits=2, wait_s=0):
        pass


async def test_a_lost_grant_cancels_the_block(service: LocalLockService) -> None:
    locks = await service.locks()
    other = await service.locks()
    grants = []

    async def work() -> None:
        async with locks.hold("a") as grant:
            grants.append(grant)
            await other.force_release("a", who="ops", why="because")
            await asyncio.sleep(30)

    with pytest.raises(LockLost, match="ops: because") as lost:
        await work()
    assert (lost.value.name, lost.value.token) == ("a", grants[0].token)
    assert not grants[0].is_held
    task = asyncio.current_task()
    assert task is not None
    assert task.cancelling() == 0


async def test_lost_grant_raises_on_exit_without_cancellation(service: LocalLockService) -> None:
    locks = await service.locks()
    other = await service.locks()
    reasons = []

    async def work() -> None:
        async with locks.hold("a", cancels=False) as grant:
            await other.force_release("a", who="ops", why="because")
            reasons.append(await grant.wait_lost())

    with pytest.raises(LockLost):
        await work()
    assert reasons == ["ops: because"]


async def test_exceeding_max_hold_time_loses_lock(service: LocalLockService) -> None:
    locks = await service.locks()
    with pytest.raises(LockLost, match="exceeded its maximum hold time"):
        async with locks.hold("a", hold_s_max=0.1):
            await asyncio.sleep(30)


async def test_a_fenced_write_is_refused_once_the_grant_is_lost(service: LocalLockService) -> None:
    locks = await service.locks()
    grant = await locks.acquire("a")

    async def write(grant: Grant) -> bool:
        put = RequestOp(request_put=PutRequest(key=b"data", value=b"%d" % grant.token))
        return (await service.kv.kv.Txn(TxnRequest(compare=[grant.guard()], success=[put]))).succeeded

    assert await write(grant)
    await service.kv.kv.DeleteRange(DeleteRangeRequest(key=grant.key))
    assert not await write(grant)
    newer = await locks.acquire("a")
    assert newer.key == grant.key
    assert not await write(grant)
    assert await write(newer)


async def test_session_expiry_loses_grants_and_starts_new_session(service: LocalLockService) -> None:
    locks = await service.locks()
    grants = [await locks.acquire(name) for name in ("a", "b")]
    before = locks.session_id
    await service.kv.lease.LeaseRevoke(LeaseRevokeRequest(ID=before))
    for grant in grants:
        async with asyncio.timeout(10):
            reason = await grant.wait_lost()
        assert "lease has ended" in reason
    again = await locks.acquire("a")
    assert again.token > grants[0].token
    assert locks.session_id not in (0, before)


async def test_graceful_shutdown_preserves_locks_and_waiters(two: LocalLockService) -> None:
    """A process that shuts down gracefully redirects its clients. Holders keep their locks, and waiters their
    positions.
    """
    clients = [await two.locks() for _ in range(6)]
    held = [await client.acquire(f"own-{index}") for index, client in enumerate(clients)]
    first = await clients[0].acquire("hot")
    waiting = []
    for index, client in enumerate(clients[1:], 2):
        waiting.append(asyncio.create_task(client.acquire("hot")))
        await until_waiting(clients[0], "hot", index)
    tokens = [place.token for place in await clients[0].inspect("hot")]
    await two.stop(0)
    two.configs[0] = two.configs[1]
    assert all(grant.is_held for grant in held)
    assert [place.token for place in await clients[0].inspect("hot")] == tokens
    await clients[0].release(first)
    for client, task in zip(clients[1:], waiting, strict=True):
        async with asyncio.timeout(10):
            await client.release(await task)
    assert [(await task).token for task in waiting] == tokens[1:]
    assert not any(grant.reason for grant in held)


async def test_observer_sees_leadership_changes(service: LocalLockService) -> None:
    one, two, watcher = [await service.locks() for _ in range(3)]
    assert await watcher.leader("e") is None
    seen: list[Leader] = []

    async def observe() -> None:
        async for leadership in watcher.observe("e"):
            seen.append(leadership)  # noqa: PERF401 (told as they come)

    observing = asyncio.create_task(observe())
    await until(lambda: len(seen) == 1)
    assert seen[0].token == 0
    async with one.lead("e", b"one") as led:
        await until(lambda: seen[-1].value == b"one")
        assert seen[-1].token == led.token
        second = asyncio.create_task(_lead(two, "e", b"two", lambda: seen[-1].value == b"two"))
        await until_waiting(one, "e", 2)
        await one.proclaim(led, b"still one")
        await until(lambda: seen[-1].value == b"still one")
        leader = await watcher.leader("e")
        assert leader is not None
        assert (leader.token, leader.value) == (led.token, b"still one")
        with pytest.raises(LockRefused):
            await two.proclaim(led, b"usurper")
    assert await second > led.token
    await until(lambda: seen[-1].token == 0)
    tokens = [leadership.token for leadership in seen if leadership.token]
    assert tokens == sorted(tokens)
    observing.cancel()


async def _lead(locks: Locks, name: str, value: bytes, is_observed: Callable[[], bool]) -> int:
    async with locks.lead(name, value) as grant:
        await until(is_observed)
        return grant.token


async def test_invalid_arguments_fail_immediately(service: LocalLockService) -> None:
    locks = await service.locks(ttl_s=0)
    with pytest.raises(LockRefused, match="ttl_s is 0") as refused:
        await locks.acquire("a")
    assert refused.value.code is grpc.StatusCode.INVALID_ARGUMENT
    with pytest.raises(LockRefused, match="ttl_s is 0"):
        await locks.acquire("b")
    good = await service.locks()
    with pytest.raises(LockRefused, match="U\\+0000"):
        await good.acquire("\0")
    with pytest.raises(LockRefused):
        async for _ in good.observe(""):
            pass
    with pytest.raises(ValueError, match="no endpoints"):
        Locks([], clock=SystemClock(), random=SystemRandomness(), net=EventLoopNet())


async def test_unreachable_endpoint_is_skipped(service: LocalLockService) -> None:
    locks = await service.locks("127.0.0.1:1", *service.endpoints)
    async with locks.hold("a", wait_s=5):
        assert len(await locks.inspect("a")) == 1


async def test_session_migrates_when_endpoint_is_removed(
    service: LocalLockService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failover, "DRAIN_S", 0.2)
    one = service.endpoints[0]
    other = await service.start()
    source = StaticSource([one])
    async with Locks(source, clock=SystemClock(), random=SystemRandomness(), net=EventLoopNet()) as locks:
        async with locks.hold("a") as grant:
            session = locks.session_id
            source.replace([other])
            await service.stop(0)
            # This request uses the session's stream, which has moved to the other process.
            async with locks.hold("b", wait_s=10):
                assert locks.session_id == session
            assert grant.is_held
            assert [place.token for place in await locks.inspect("a")] == [grant.token]


@pytest.mark.slow
async def test_session_expires_locally_without_servers(service: LocalLockService) -> None:
    locks = await service.locks(ttl_s=2)
    grant = await locks.acquire("a")
    await service.stop(0)
    service.configs.clear()
    assert grant.is_held
    async with asyncio.timeout(10):
        assert "not renewed in time" in await grant.wait_lost()
    assert not grant.is_held


class _RefusingNet(EventLoopNet):
    """A network that refuses connections until `up` is set."""

    def __init__(self) -> None:
        self.refused = 0
        self.up = asyncio.Event()

    async def connect(
        self,
        protocol_factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ssl.SSLContext | None = None,
        server_hostname: str | None = None,
    ) -> tuple[asyncio.Transport, asyncio.Protocol]:
        if not self.up.is_set():
            self.refused += 1
            raise ConnectionRefusedError("nobody listens")
        return await super().connect(protocol_factory, host, port, tls=tls, server_hostname=server_hostname)


async def test_pending_request_reconnects_to_recovered_server(service: LocalLockService) -> None:
    net = _RefusingNet()
    async with Locks(service.endpoints, clock=SystemClock(), random=SystemRandomness(), net=net) as locks:
        asking = asyncio.create_task(locks.inspect("a"))
        await until(lambda: net.refused >= 2 * len(service.endpoints))
        assert not asking.done()
        net.up.set()
        assert await asking == []
