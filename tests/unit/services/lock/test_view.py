"""Tests a lock view against a scripted kv."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence

import grpc

from cluster.clients.kv import KvUnavailable
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest, RangeResponse
from cluster.pb.etcd.mvccpb.kv_pb2 import Event, KeyValue
from services.lock import view as view_module
from services.lock.metrics import LockCounters
from services.lock.queue import QueueEntry
from services.lock.records import EntryRecord, encode_entry
from services.lock.view import LockQueueCache, LockQueueCaches
from tests.waiting import until


class FakeWatch:
    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class FakeKv:
    """A fake kv client that serves range requests from `pairs` and records watches."""

    def __init__(self) -> None:
        self.pairs: list[KeyValue] = []
        self.revision = 10
        self.ranges = 0
        self.values_read: list[bytes] = []
        self.failing = 0
        self.watches: list[FakeWatch] = []

    async def range(self, request: RangeRequest) -> RangeResponse:
        self.ranges += 1
        await asyncio.sleep(0)
        if self.failing:
            self.failing -= 1
            raise KvUnavailable(grpc.StatusCode.UNAVAILABLE, "no", definite=True)
        return self._range_response(request)

    async def pages(self, request: RangeRequest) -> AsyncIterator[RangeResponse]:
        yield await self.range(request)

    def _range_response(self, request: RangeRequest) -> RangeResponse:
        response = RangeResponse()
        response.header.revision = self.revision
        for each in self.pairs:
            if request.key <= each.key < (request.range_end or request.key + b"\0"):
                response.kvs.add().CopyFrom(each)
                if request.keys_only:
                    response.kvs[-1].ClearField("value")
                else:
                    self.values_read.append(each.key)
        return response

    def watch(self, key: bytes, range_end: bytes, start_revision: int, listener: object) -> FakeWatch:
        self.watches.append(FakeWatch(start_revision))
        return self.watches[-1]


class FakeListener:
    def __init__(self, number: int, *, needs_modes: bool = False) -> None:
        self.key = b"a/%x" % number
        self.create_revision = number
        self.is_shareable = needs_modes
        self.events: list[str] = []

    def on_granted(self, oldest: QueueEntry) -> None:
        self.events.append(f"granted {oldest.create_revision}")

    def on_removed(self) -> None:
        self.events.append("gone")


def pair(number: int, value: bytes = b"") -> KeyValue:
    return KeyValue(key=b"a/%x" % number, value=value, create_revision=number, mod_revision=number, lease=number)


def put(number: int, value: bytes = b"", mod_revision: int = 0) -> Event:
    created = pair(number, value)
    created.mod_revision = mod_revision or number
    return Event(type=Event.PUT, kv=created)


def delete(number: int, revision: int) -> Event:
    return Event(type=Event.DELETE, kv=KeyValue(key=b"a/%x" % number, mod_revision=revision))


def make_view(
    kv: FakeKv, on_idle: Callable[[LockQueueCache], None] = lambda view: None
) -> tuple[LockQueueCache, LockCounters]:
    counters = LockCounters()
    return LockQueueCache("a", kv, counters, on_idle), counters  # type: ignore[arg-type]


async def run_pending_tasks() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


async def deliver_events(view: LockQueueCache, events: Sequence[Event], revision: int) -> None:
    view.on_events(events, revision)
    await run_pending_tasks()


async def test_only_next_waiter_is_notified() -> None:
    kv = FakeKv()
    kv.pairs = [pair(3), pair(4), pair(5)]
    view, counters = make_view(kv)
    listeners = [FakeListener(number) for number in (4, 5)]
    for listener in listeners:
        view.add_listener(listener, is_granted=False)
    await run_pending_tasks()
    assert [listener.events for listener in listeners] == [[], []]
    assert (kv.ranges, len(kv.watches), kv.watches[0].revision) == (1, 1, 11)
    assert kv.values_read == []
    await deliver_events(view, [delete(3, 11)], 11)
    assert [listener.events for listener in listeners] == [["granted 4"], []]
    assert counters.watch_events == 1
    view.remove_listener(listeners[0])
    await deliver_events(view, [delete(4, 12)], 12)
    assert [listener.events for listener in listeners] == [["granted 4"], ["granted 5"]]


async def test_entry_newer_than_view_waits_for_its_event() -> None:
    kv = FakeKv()
    view, _ = make_view(kv)
    listener = FakeListener(12)
    view.add_listener(listener, is_granted=False)
    await run_pending_tasks()
    assert listener.events == []
    await deliver_events(view, [put(12)], 12)
    assert listener.events == ["granted 12"]


async def test_deleted_key_is_reported_once() -> None:
    kv = FakeKv()
    kv.pairs = [pair(3)]
    view, _ = make_view(kv)
    listener = FakeListener(3)
    late = FakeListener(4)
    view.add_listener(listener, is_granted=True)
    await run_pending_tasks()
    await deliver_events(view, [delete(3, 11)], 11)
    await deliver_events(view, [delete(3, 11)], 11)
    assert listener.events == ["gone"]
    view.add_listener(late, is_granted=True)  # its key was deleted before it joined
    assert late.events == ["gone"]


async def test_recreated_key_does_not_match_old_entry() -> None:
    kv = FakeKv()
    kv.pairs = [pair(3)]
    view, _ = make_view(kv)
    listener = FakeListener(3)
    view.add_listener(listener, is_granted=True)
    await run_pending_tasks()
    anew = put(3)
    anew.kv.create_revision = anew.kv.mod_revision = 12
    await deliver_events(view, [delete(3, 11), anew], 12)
    assert listener.events == ["gone"]


async def test_watch_gap_reloads_queue() -> None:
    kv = FakeKv()
    kv.pairs = [pair(3), pair(4), pair(5)]
    view, _ = make_view(kv)
    second = FakeListener(4)
    third = FakeListener(5)
    view.add_listener(second, is_granted=False)
    view.add_listener(third, is_granted=False)
    await run_pending_tasks()
    kv.pairs = [pair(5)]
    kv.revision = 20
    view.on_gap()
    await run_pending_tasks()
    assert second.events == ["gone"]
    assert third.events == ["granted 5"]
    assert kv.watches[-1].revision == 21


async def test_unused_view_forgets_its_revision_when_kv_goes_back() -> None:
    kv = FakeKv()
    kv.pairs = [pair(9)]
    view, _ = make_view(kv)
    earlier = FakeListener(9)
    view.add_listener(earlier, is_granted=True)
    await run_pending_tasks()
    view.remove_listener(earlier)
    view.on_gap()
    kv.pairs = [pair(3)]
    kv.revision = 3
    later = FakeListener(3)
    view.add_listener(later, is_granted=False)
    await run_pending_tasks()
    assert later.events == ["granted 3"]


async def test_failed_range_is_retried() -> None:
    kv = FakeKv()
    kv.failing = 2
    kv.pairs = [pair(3)]
    view, _ = make_view(kv)
    listener = FakeListener(3)
    view.add_listener(listener, is_granted=False)
    await until(lambda: listener.events)
    assert kv.ranges == 3


async def test_unused_view_closes_after_linger() -> None:
    kv = FakeKv()
    views = LockQueueCaches(kv, LockCounters())  # type: ignore[arg-type]
    listener = FakeListener(3)
    kv.pairs = [pair(3)]
    view = views.get_or_create("a")
    assert views.get_or_create("a") is view
    before, view_module.LINGER_S = view_module.LINGER_S, 0.02
    try:
        view.add_listener(listener, is_granted=True)
        await run_pending_tasks()
        view.remove_listener(listener)
        view.add_listener(listener, is_granted=True)  # rejoins before the view closes
        await asyncio.sleep(0.05)
        assert views.find("a") is view
        view.remove_listener(listener)
        await asyncio.sleep(0.05)
    finally:
        view_module.LINGER_S = before
    assert views.find("a") is None
    assert kv.watches[0].cancelled


class HeadObserver:
    def __init__(self) -> None:
        self.seen: list[tuple[int, bytes]] = []

    def on_leader_changed(self, head: KeyValue | None) -> None:
        self.seen.append((head.create_revision, head.value) if head is not None else (0, b""))


async def test_observers_receive_only_head_changes() -> None:
    kv = FakeKv()
    kv.pairs = [pair(3, b"one"), pair(4, b"two")]
    view, _ = make_view(kv)
    head = HeadObserver()
    view.add_observer(head)
    await run_pending_tasks()
    await deliver_events(view, [put(5, b"three")], 11)
    await deliver_events(view, [put(4, b"still two", 12)], 12)
    await deliver_events(view, [put(3, b"one more", 13)], 13)
    late = HeadObserver()
    view.add_observer(late)
    assert late.seen == [(3, b"one more")]
    kv.pairs = [put(4, b"still two", 12).kv]
    await deliver_events(view, [delete(3, 14)], 14)
    await deliver_events(view, [delete(4, 15), delete(5, 15)], 15)
    assert head.seen == [(3, b"one"), (3, b"one more"), (4, b"still two"), (0, b"")]
    assert late.seen == head.seen[1:]
    assert kv.values_read == [b"a/3", b"a/4"], "the leaders' values, and nobody else's"
    view.remove_observer(head)
    view.close()


async def test_unrelated_keys_do_not_block_queue() -> None:
    """Covers user keys, and entries of locks whose names have this lock's name as a prefix."""
    kv = FakeKv()
    kv.pairs = [
        KeyValue(key=b"a/colour", create_revision=1, mod_revision=1),
        KeyValue(key=b"a/2", create_revision=2, mod_revision=2, lease=9),
        KeyValue(key=b"a/b/3", create_revision=3, mod_revision=3, lease=3),
        pair(4),
    ]
    view, _ = make_view(kv)
    first = FakeListener(4)
    second = FakeListener(11)
    view.add_listener(first, is_granted=False)
    view.add_listener(second, is_granted=False)
    await run_pending_tasks()
    assert first.events == ["granted 4"]
    await deliver_events(view, [Event(type=Event.PUT, kv=kv.pairs[0]), put(11)], 11)
    assert second.events == []
    off_its_lease = put(4, b"", 12)
    off_its_lease.kv.lease = 0
    await deliver_events(view, [off_its_lease], 12)
    assert first.events == ["granted 4", "gone"]
    assert second.events == ["granted 11"]


async def test_values_are_read_only_for_shareable_modes() -> None:
    kv = FakeKv()
    shared = encode_entry(EntryRecord("shared", (1,)))
    kv.pairs = [pair(3, shared), pair(4, shared), pair(5, shared)]
    view, _ = make_view(kv)
    alone = FakeListener(4)
    view.add_listener(alone, is_granted=False)
    await run_pending_tasks()
    assert (alone.events, kv.values_read) == ([], [])
    together = FakeListener(5, needs_modes=True)
    view.add_listener(together, is_granted=False)
    await run_pending_tasks()
    assert together.events == ["granted 3"]
    assert kv.values_read == [b"a/3", b"a/4", b"a/5"]
    assert len(kv.watches) == 2
    assert kv.watches[0].cancelled
