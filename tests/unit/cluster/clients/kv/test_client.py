"""Tests of the kv client, including member failures."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack

import grpc
import pytest

from cluster.clients.kv import KvClient, KvRefused, KvUnavailable, prefix_end, renewals, watches
from cluster.discovery import StaticSource
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    CompactionRequest,
    Compare,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from services.kv.api.kv import KvServicer
from services.kv.api.watch import WatchServicer
from tests.local_kv import LocalNode
from tests.waiting import until


def client(*addresses: str, within_s: float = 5.0) -> KvClient:
    return KvClient(addresses, net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock(), within_s=within_s)


@pytest.fixture
async def stack() -> AsyncIterator[AsyncExitStack]:
    async with AsyncExitStack() as entered:
        yield entered


async def start_node(stack: AsyncExitStack) -> LocalNode:
    return await stack.enter_async_context(LocalNode.start(clock=SystemClock(), random=SystemRandomness()))


class Listener:
    def __init__(self) -> None:
        self.keys: list[tuple[bytes, int]] = []
        self.gaps = 0

    def on_events(self, events: Sequence[Event], revision: int) -> None:
        self.keys += [(event.kv.key, event.kv.mod_revision) for event in events]
        assert revision == self.keys[-1][1]

    def on_gap(self) -> None:
        self.gaps += 1


def put(key: bytes) -> TxnRequest:
    return TxnRequest(
        compare=[Compare(key=key, target=Compare.CREATE, create_revision=0)],
        success=[RequestOp(request_put=PutRequest(key=key))],
        failure=[RequestOp(request_range=RangeRequest(key=key))],
    )


async def test_unreachable_member_is_skipped(stack: AsyncExitStack) -> None:
    up = await start_node(stack)
    kv = client("127.0.0.1:1", up.address, "127.0.0.1:2")
    stack.push_async_callback(kv.close)
    for number in range(6):
        answered = await kv.txn(put(b"%d" % number))
        assert answered.response.succeeded
        assert not answered.is_repeated
        assert kv.is_reachable


async def test_connection_failure_is_definite(stack: AsyncExitStack) -> None:
    kv = client("127.0.0.1:1", "127.0.0.1:2", within_s=0.3)
    stack.push_async_callback(kv.close)
    with pytest.raises(KvUnavailable) as unavailable:
        await kv.txn(put(b"a"))
    assert unavailable.value.definite
    assert not kv.is_reachable


@pytest.mark.slow
async def test_timeout_is_indefinite_and_retry_is_flagged(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client(one.address, within_s=0.4)
    stack.push_async_callback(kv.close)
    one.replica.set_leader(0)
    with pytest.raises(KvUnavailable) as unavailable:
        await kv.txn(put(b"a"))
    assert not unavailable.value.definite
    patient = client(one.address)
    stack.push_async_callback(patient.close)
    asked = asyncio.create_task(patient.txn(put(b"b")))
    await until(lambda: patient.failures)
    one.replica.set_leader(one.replica.member_id)
    assert (await asked).is_repeated


async def test_rejection_is_raised_without_retry(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client(one.address)
    stack.push_async_callback(kv.close)
    with pytest.raises(KvRefused, match="lease not found") as refused:
        await kv.txn(TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"a", lease=99))]))
    assert refused.value.code is grpc.StatusCode.NOT_FOUND
    assert kv.failures == 0


async def test_leases(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client(one.address)
    stack.push_async_callback(kv.close)
    lease = await kv.grant(60)
    assert await kv.renew(lease.ID) == 60
    assert (await kv.time_to_live(lease.ID)).grantedTTL == 60
    await kv.revoke(lease.ID)
    await kv.revoke(lease.ID)
    assert await kv.renew(lease.ID) == 0
    assert (await kv.time_to_live(lease.ID)).TTL == -1
    with pytest.raises(grpc.aio.AioRpcError):
        await one.lease.LeaseRevoke(LeaseRevokeRequest(ID=lease.ID))


async def wait_for_events(listener: Listener, count: int) -> None:
    await until(lambda: len(listener.keys) >= count, f"{count} events")


async def test_watches_share_a_stream_and_end_when_cancelled(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client(one.address)
    running = asyncio.create_task(kv.run())
    first = Listener()
    second = Listener()
    watch = kv.watch(b"a/", prefix_end(b"a/"), 1, first)
    kv.watch(b"b/", prefix_end(b"b/"), 1, second)
    for key in (b"a/1", b"b/1", b"c/1", b"a/2"):
        await one.kv.Put(PutRequest(key=key))
    await wait_for_events(first, 2)
    await wait_for_events(second, 1)
    assert [key for key, _ in first.keys] == [b"a/1", b"a/2"]
    watch.cancel()
    watch.cancel()
    await one.kv.Put(PutRequest(key=b"a/3"))
    await one.kv.Put(PutRequest(key=b"b/2"))
    await wait_for_events(second, 2)
    assert len(first.keys) == 2
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_watch_resumes_without_lost_or_duplicate_events(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client(one.address)
    running = asyncio.create_task(kv.run())
    listener = Listener()
    kv.watch(b"a/", prefix_end(b"a/"), 1, listener)
    await one.kv.Put(PutRequest(key=b"a/1"))
    await wait_for_events(listener, 1)
    # Losing the leader ends the streams that require one.
    one.replica.set_leader(0)
    await asyncio.sleep(0.05)
    one.replica.set_leader(one.replica.member_id)
    for number in (2, 3):
        await one.kv.Put(PutRequest(key=b"a/%d" % number))
    await wait_for_events(listener, 3)
    assert [key for key, _ in listener.keys] == [b"a/1", b"a/2", b"a/3"]
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_watch_from_compacted_revision_reports_gap(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    revisions = [(await one.kv.Put(PutRequest(key=b"a"))).header.revision for _ in range(5)]
    await one.kv.Compact(CompactionRequest(revision=revisions[-1]))
    kv = client(one.address)
    running = asyncio.create_task(kv.run())
    listener = Listener()
    kv.watch(b"a", b"", 1, listener)
    await until(lambda: listener.gaps)
    assert listener.keys == []
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_watch_survives_endpoint_changes(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    port = one.address.rpartition(":")[2]
    source = StaticSource([one.address])
    kv = KvClient(source, net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock(), within_s=5.0)
    running = asyncio.create_task(kv.run())
    listener = Listener()
    kv.watch(b"a/", prefix_end(b"a/"), 1, listener)
    addresses = [[f"localhost:{port}"], [one.address, "127.0.0.1:1"], [], [one.address, f"localhost:{port}"]]
    for number, present in enumerate([[one.address], *addresses]):
        source.replace(present)
        for half in range(2):
            await kv.txn(put(b"a/%d%d" % (number, half)))
            await wait_for_events(listener, 2 * number + half + 1)
    assert [key for key, _ in listener.keys] == [b"a/%d%d" % (number, half) for number in range(5) for half in range(2)]
    assert listener.gaps == 0
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_requests_wait_for_endpoint_discovery(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    source = StaticSource([])
    kv = KvClient(source, net=EventLoopNet(), random=SystemRandomness(), clock=SystemClock(), within_s=0.2)
    stack.push_async_callback(kv.close)
    with pytest.raises(KvUnavailable, match="no member of kv is known") as unavailable:
        await kv.txn(put(b"a"))
    assert unavailable.value.definite
    asking = asyncio.create_task(kv.range(RangeRequest(key=b"a"), within_s=5.0))
    running = asyncio.create_task(kv.run())
    listener = Listener()
    kv.watch(b"a", b"", 1, listener)
    await asyncio.sleep(0)
    source.replace([one.address])
    assert (await asking).count == 0
    await one.kv.Put(PutRequest(key=b"a"))
    await wait_for_events(listener, 1)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


def test_empty_address_list_is_rejected() -> None:
    with pytest.raises(ValueError, match="no addresses"):
        client()


@pytest.mark.parametrize(("prefix", "end"), [(b"a/", b"a0"), (b"a\xff", b"b"), (b"\xff\xff", b"\0"), (b"", b"\0")])
def test_prefix_end(prefix: bytes, end: bytes) -> None:
    assert prefix_end(prefix) == end


class Progress:
    def __init__(self) -> None:
        self.revisions: list[int] = []
        self.heard = asyncio.Event()

    def __call__(self, revision: int) -> None:
        self.revisions.append(revision)
        self.heard.set()


async def test_idle_watch_receives_progress_notifications(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    """etcd sends no progress notifications to a watch that starts after the latest revision, so the client must not
    start there.
    """
    monkeypatch.setattr(watches, "PROGRESS_S", 0.02)
    monkeypatch.setattr(watches, "PROBE_TIMEOUT_S", 0.5)
    one = await start_node(stack)
    kv = client(one.address)
    running = asyncio.create_task(kv.run())
    written = await one.kv.Put(PutRequest(key=b"a/1"))
    listener = Listener()
    progress = Progress()
    kv.watch(b"a/", prefix_end(b"a/"), written.header.revision + 1, listener, progress)
    async with asyncio.timeout(10):
        await progress.heard.wait()
    # Changes to other keys are reported as progress, immediately on request.
    other = await one.kv.Put(PutRequest(key=b"b/1"))
    async with asyncio.timeout(10):
        while progress.revisions[-1] < other.header.revision:
            kv.request_progress()
            progress.heard.clear()
            await progress.heard.wait()
    # The stream restarts without repeating events.
    one.replica.set_leader(0)
    await asyncio.sleep(0.05)
    one.replica.set_leader(one.replica.member_id)
    last = await one.kv.Put(PutRequest(key=b"a/2"))
    await wait_for_events(listener, 1)
    assert listener.keys == [(b"a/2", last.header.revision)]
    assert listener.gaps == 0
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_many_leases_are_renewed_on_one_stream(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client(one.address)
    running = asyncio.create_task(kv.run())
    leases = [(await kv.grant(60)).ID for _ in range(50)]
    answers = await asyncio.gather(*map(kv.renew_batched, [*leases, leases[0], 4711]))
    assert answers == [60] * 51 + [0]
    # Cancelling one waiter does not affect the others.
    waiting = [kv.renew_batched(leases[0]) for _ in range(2)]
    waiting[0].cancel()
    assert await waiting[1] == 60
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_renewals_resume_after_stream_failure(stack: AsyncExitStack) -> None:
    one = await start_node(stack)
    kv = client("127.0.0.1:1", one.address)
    running = asyncio.create_task(kv.run())
    lease = await kv.grant(60)
    assert await kv.renew_batched(lease.ID) == 60
    # Losing the leader ends the stream, and pending renewals are resent.
    one.replica.set_leader(0)
    waiting = kv.renew_batched(lease.ID)
    await asyncio.sleep(0.05)
    one.replica.set_leader(one.replica.member_id)
    assert await waiting == 60
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_unanswered_renewal_times_out(stack: AsyncExitStack) -> None:
    kv = client("127.0.0.1:1", within_s=0.2)
    running = asyncio.create_task(kv.run())
    with pytest.raises(KvUnavailable) as unavailable:
        await kv.renew_batched(1)
    assert not unavailable.value.definite
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_pending_renewals_are_limited(stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(renewals, "WAITING_MAX", 1)
    kv = client("127.0.0.1:1", within_s=0.2)
    first = kv.renew_batched(1)
    second = kv.renew_batched(2)
    with pytest.raises(KvUnavailable) as unavailable:
        await second
    assert unavailable.value.definite
    with pytest.raises(KvUnavailable):
        await first
    await kv.close()


async def test_watch_waits_for_a_member_that_builds_a_revision_slowly(
    stack: AsyncExitStack, monkeypatch: pytest.MonkeyPatch
) -> None:
    serialize = WatchServicer._serialize_with_events
    builds = list[object]()
    probes = list[object]()

    async def serialize_slowly(self, due):
        if len(due.events):
            builds.append(due)
            await until(lambda: len(probes) >= 5)
        elif builds and due.response.created:
            probes.append(due)
        return await serialize(self, due)

    monkeypatch.setattr(WatchServicer, "_serialize_with_events", serialize_slowly)
    monkeypatch.setattr(watches, "PROGRESS_S", 0.02)
    monkeypatch.setattr(watches, "PROBE_TIMEOUT_S", 10.0)
    one = await start_node(stack)
    kv = client(one.address)
    running = asyncio.create_task(kv.run())
    written = await one.kv.Put(PutRequest(key=b"a/1"))
    listener = Listener()
    kv.watch(b"a/", prefix_end(b"a/"), written.header.revision, listener)
    await wait_for_events(listener, 1)
    assert len(builds) == 1
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await kv.close()


async def test_a_request_that_is_slow_on_every_member_gets_more_time(stack: AsyncExitStack, monkeypatch) -> None:
    monkeypatch.setattr("cluster.clients.kv.client.ATTEMPT_S_MAX", 0.05)
    serve = KvServicer.txn

    async def serve_slowly(self, request):
        await asyncio.sleep(0.12)
        return await serve(self, request)

    monkeypatch.setattr(KvServicer, "txn", serve_slowly)
    one = await start_node(stack)
    kv = client(one.address, within_s=30)
    stack.push_async_callback(kv.close)
    await kv.txn(put(b"a"))
    assert kv.failures > 0
