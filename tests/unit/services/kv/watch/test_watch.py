"""Tests that watchers get every event once, in order and in complete revisions, however slowly they read.

Hypothesis generates writes, compactions, watchers at any revision, cancellations, snapshot restores and polls. Small
limits make watchers lag. Each watcher must see the full change history from its start revision.
"""

from collections.abc import Callable, Coroutine, Iterator, Sequence

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, rule

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RequestOp,
    ResponseHeader,
    TxnRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from cluster.replica.interface import DeferredCommandResult
from services.kv import commands, state_machine
from services.kv.mvcc import responses
from services.kv.mvcc.responses import Steps, run_to_completion, serialize_parts
from services.kv.mvcc.snapshots import SnapshotReader
from services.kv.mvcc.store import KvChange
from services.kv.state_machine import ChangeObserver, KvStateMachine
from services.kv.watch import hub as hub_module
from services.kv.watch.events import split_events
from services.kv.watch.hub import WatchHub
from services.kv.watch.stream import DUPLICATE_ID, EMPTY_RANGE, PendingResponse, WatchStream
from storage.memory import MemoryEngine

KEYS = st.sampled_from([b"a", b"b", b"b\0", b"c", b"d"])
ENDS = st.one_of(st.just(b""), st.just(b"\0"), KEYS)


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub_module, "PENDING_EVENTS_MAX", 3)
    monkeypatch.setattr(hub_module, "CATCH_UP_RECORDS", 2)
    monkeypatch.setattr(hub_module, "RECORDS_PER_STEP", 3)
    monkeypatch.setattr(hub_module, "LARGE_BYTES", 40)
    monkeypatch.setattr(responses, "STEP_UNITS", 5)
    monkeypatch.setattr(state_machine, "KEYS_AT_ONCE_MAX", 1)
    monkeypatch.setattr(state_machine, "CHANGES_AT_ONCE", 1)


def poll_responses(stream: WatchStream, between_steps: Callable[[], None] = lambda: None) -> Iterator[WatchResponse]:
    """Yields the stream's pending responses."""
    for work in stream.poll():
        due: list[PendingResponse] = []
        for _ in _collect(work, due):
            between_steps()
        for response, events in due:
            yield WatchResponse.FromString(run_to_completion(serialize_parts([response.SerializeToString(), events])))


def _collect(work: Steps[list[PendingResponse]], due: list[PendingResponse]) -> Steps[None]:
    due += yield from work


class Recorder(ChangeObserver):
    """An observer that records the full change history."""

    def __init__(self) -> None:
        self.changes: list[KvChange] = []

    def on_changes(self, changes: Sequence[KvChange], *, more: bool = False) -> None:
        self.changes.extend(changes)


class ModelWatcher:
    def __init__(self, request: WatchCreateRequest, start: int) -> None:
        self.request = request
        self.start = start
        self.seen: list[tuple[int, bytes, bool]] = []
        self.progress = start - 1
        self.created = False
        self.ended = False

    def wants(self, change: KvChange) -> bool:
        low = self.request.key
        end = self.request.range_end
        inside = change.key == low if not end else change.key >= low and (end == b"\0" or change.key < end)
        unwanted = WatchCreateRequest.NODELETE if change.is_delete else WatchCreateRequest.NOPUT
        return inside and change.revision >= self.start and unwanted not in self.request.filters


class WatchAgainstModel(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.machine = KvStateMachine()
        self.recorder = Recorder()
        self.hub = WatchHub(lambda: self.machine.store)
        self.machine.add_observer(self.recorder)
        self.machine.add_observer(self.hub)
        self.stream = WatchStream(self.hub, lambda revision: ResponseHeader(revision=revision), fragment_bytes=60)
        self.watched: dict[int, ModelWatcher] = {}
        self.index = self.noted = 0
        self.fragments: dict[int, list[Event]] = {}
        self.values: dict[int, dict[bytes, bytes]] = {1: {}}

    def apply(self, *batch: bytes) -> None:
        left = [(self.index + n, command) for n, command in enumerate(batch, 1)]
        self.index += len(batch)
        while left:
            results = self.machine.apply(left)
            self.record_values()
            left = left[len(results) :]
            if isinstance(results[-1], DeferredCommandResult):
                self.finish(results[-1].finish())

    def finish(self, work: Coroutine[None, None, object]) -> None:
        """Applies a long command step by step, polling the stream between steps."""
        responses: list[WatchResponse] = []
        while True:
            try:
                work.send(None)
            except StopIteration:
                break
            responses += poll_responses(self.stream)
        # The recorder also receives the command's changes incrementally.
        self.record_values()
        for response in responses:
            self.check_response(response)

    def record_values(self) -> None:
        for change in self.recorder.changes[self.noted :]:
            now = self.values.setdefault(change.revision, dict(self.values[max(self.values)]))
            if change.is_delete:
                del now[change.key]
            else:
                now[change.key] = change.record
        self.noted = len(self.recorder.changes)

    @rule(keys=st.lists(KEYS, min_size=1, max_size=6), batched=st.booleans())
    def put(self, keys: list[bytes], batched: bool) -> None:
        batch = [commands.encode(commands.PUT, PutRequest(key=key, value=b"v")) for key in keys]
        if batched:
            self.apply(*batch)
        else:
            for command in batch:
                self.apply(command)

    @rule(keys=st.sets(KEYS, min_size=2))
    def put_in_transaction(self, keys: set[bytes]) -> None:
        ops = [RequestOp(request_put=PutRequest(key=key)) for key in sorted(keys)]
        self.apply(commands.encode(commands.TXN, TxnRequest(success=ops)))

    @rule(key=KEYS, end=ENDS)
    def delete(self, key: bytes, end: bytes) -> None:
        self.apply(commands.encode(commands.DELETE_RANGE, DeleteRangeRequest(key=key, range_end=end)))

    @rule(back=st.integers(0, 8), physically=st.booleans())
    def compact(self, back: int, physically: bool) -> None:
        revision = self.machine.store.revision - back
        self.apply(commands.encode(commands.COMPACT, CompactionRequest(revision=revision)))
        if physically:
            self.machine.store.reclaim_history(10_000)

    @rule()
    def restore(self) -> None:
        reader = SnapshotReader(MemoryEngine())
        for chunk in self.machine.snapshot():
            reader.feed(chunk)
        self.machine.store, self.machine.members = reader.finish()
        self.hub.on_restored()

    @rule(
        key=KEYS,
        end=ENDS,
        back=st.none() | st.integers(-3, 12),
        filters=st.sets(st.sampled_from(WatchCreateRequest.FilterType.values())),
        prev=st.booleans(),
        fragment=st.booleans(),
    )
    def create(
        self,
        key: bytes,
        end: bytes,
        back: int | None,
        filters: "set[WatchCreateRequest.FilterType.ValueType]",
        prev: bool,
        fragment: bool,
    ) -> None:
        if len(self.watched) > 6 or (end not in (b"", b"\0") and end <= key):
            return
        revision = self.machine.store.revision
        start = 0 if back is None else max(1, revision - back)
        request = WatchCreateRequest(
            key=key,
            range_end=end,
            start_revision=start,
            filters=sorted(filters),
            prev_kv=prev,
            fragment=fragment,
            watch_id=len(self.watched) + 1,
        )
        self.stream.handle_request(WatchRequest(create_request=request))
        self.watched[request.watch_id] = ModelWatcher(request, start or revision + 1)

    @rule(watch_id=st.integers(1, 6))
    def cancel(self, watch_id: int) -> None:
        watched = self.watched.get(watch_id)
        if watched is not None and not watched.ended:
            self.stream.handle_request(WatchRequest(cancel_request=WatchCancelRequest(watch_id=watch_id)))

    @rule()
    def request_progress(self) -> None:
        self.stream.handle_request(WatchRequest(progress_request=WatchProgressRequest()))

    @rule(times=st.integers(1, 3))
    def poll(self, times: int) -> None:
        for _ in range(times):
            for response in poll_responses(self.stream):
                self.check_response(response)

    @rule(key=KEYS)
    def poll_while_others_write(self, key: bytes) -> None:
        for response in poll_responses(self.stream, lambda: self.put([key, b"a", key], batched=False)):
            self.check_response(response)

    def check_response(self, response: WatchResponse) -> None:
        if response.watch_id == -1:
            for watched in self.watched.values():
                if not watched.ended:
                    self.check_complete(watched, response.header.revision)
            return
        watched = self.watched[response.watch_id]
        assert not watched.ended
        if response.created:
            watched.created = True
            return
        assert watched.created, "events before the watcher was announced"
        if response.canceled:
            watched.ended = True
            if response.compact_revision:
                assert watched.progress + 1 < response.compact_revision == self.machine.store.compact_revision
            return
        for event in response.events:
            change = (event.kv.mod_revision, event.kv.key, event.type == Event.DELETE)
            watched.seen.append(change)
            self.check_previous(watched, event)
        if not response.fragment:
            self.check_complete(watched, response.header.revision)
            watched.progress = response.header.revision

    def check_previous(self, watched: ModelWatcher, event: Event) -> None:
        before = self.values[event.kv.mod_revision - 1].get(event.kv.key)
        if not watched.request.prev_kv or before is None:
            assert not event.HasField("prev_kv")
        elif event.HasField("prev_kv"):
            assert event.prev_kv.SerializeToString() == before
        else:
            assert event.kv.mod_revision - 1 < self.machine.store.compact_revision

    def check_complete(self, watched: ModelWatcher, revision: int) -> None:
        """Checks that all events up to a response's revision have been delivered."""
        expected = [
            (change.revision, change.key, change.is_delete)
            for change in self.recorder.changes
            if watched.wants(change) and change.revision <= revision
        ]
        assert watched.seen == expected

    def teardown(self) -> None:
        for _ in range(1000):
            responses = list(poll_responses(self.stream))
            for response in responses:
                self.check_response(response)
            if not responses and not self.stream._ready:
                break
        for watched in self.watched.values():
            if not watched.ended:
                self.check_complete(watched, self.machine.store.revision)
        self.stream.close()
        assert self.hub.watcher_count == 0
        assert len(self.hub._by_range) == 0
        assert not self.hub._by_key
        assert not self.hub.on_revision


TestWatchAgainstModel = WatchAgainstModel.TestCase
TestWatchAgainstModel.settings = settings(max_examples=120, stateful_step_count=40, deadline=None)


class WatchHarness:
    def __init__(self) -> None:
        self.machine = KvStateMachine()
        self.hub = WatchHub(lambda: self.machine.store)
        self.machine.add_observer(self.hub)
        self.index = 0

    def stream(self) -> WatchStream:
        return WatchStream(self.hub, lambda revision: ResponseHeader(revision=revision), fragment_bytes=1000)

    def put(self, key: bytes, value: bytes = b"") -> None:
        self.index += 1
        self.machine.apply([(self.index, commands.encode(commands.PUT, PutRequest(key=key, value=value)))])


def create(**fields: object) -> WatchRequest:
    return WatchRequest(create_request=WatchCreateRequest(**fields))  # type: ignore[arg-type]


def test_rejected_watch_is_created_and_canceled() -> None:
    stream = WatchHarness().stream()
    stream.handle_request(create(key=b"a", watch_id=5))
    stream.handle_request(create(key=b"a", watch_id=5))
    stream.handle_request(create(key=b"b", range_end=b"a"))
    stream.handle_request(create(key=b"b", start_revision=-1))
    created, *refused = poll_responses(stream)
    assert (created.watch_id, created.created, created.canceled) == (5, True, False)
    assert [(r.watch_id, r.created, r.canceled, r.cancel_reason) for r in refused] == [
        (-1, True, True, DUPLICATE_ID.message),
        (-1, True, True, EMPTY_RANGE.message),
        (-1, True, True, "etcdserver: mvcc: required revision has been compacted"),
    ]


def test_assigned_ids_skip_client_chosen_ids() -> None:
    stream = WatchHarness().stream()
    for watch_id in (1, 0, 0, 0):
        stream.handle_request(create(key=b"a", watch_id=watch_id))
    assert [response.watch_id for response in poll_responses(stream)] == [1, 0, 2, 3]


def test_an_empty_key_is_the_smallest_one() -> None:
    setup = WatchHarness()
    stream = setup.stream()
    stream.handle_request(create(range_end=b"\0"))
    list(poll_responses(stream))
    setup.put(b"\0")
    (response,) = poll_responses(stream)
    assert response.events[0].kv.key == b"\0"


def test_progress_response_waits_for_lagging_and_future_watchers() -> None:
    setup = WatchHarness()
    stream = setup.stream()
    for _ in range(10):
        setup.put(b"a")
    stream.handle_request(create(key=b"a", start_revision=1))
    stream.handle_request(create(key=b"a", start_revision=13))
    stream.handle_request(WatchRequest(progress_request=WatchProgressRequest()))
    for _ in range(20):
        assert all(response.watch_id != -1 for response in poll_responses(stream))
    setup.put(b"a")
    setup.put(b"b")
    setup.put(b"c")
    responses = list(poll_responses(stream))
    assert [response.watch_id for response in responses][-1] == -1
    assert responses[-1].header.revision == 14
    assert not list(poll_responses(stream))


def test_progress_notifications_skip_watchers_with_recent_events() -> None:
    setup = WatchHarness()
    stream = setup.stream()
    stream.handle_request(create(key=b"a", progress_notify=True))
    stream.handle_request(create(key=b"b", progress_notify=True))
    stream.handle_request(create(key=b"c"))
    list(poll_responses(stream))
    setup.put(b"a")
    list(poll_responses(stream))
    stream.send_progress_notifications()
    assert [(response.watch_id, len(response.events)) for response in poll_responses(stream)] == [(1, 0)]
    stream.send_progress_notifications()
    assert [response.watch_id for response in poll_responses(stream)] == [0, 1]


def test_one_response_for_a_batch() -> None:
    setup = WatchHarness()
    stream = setup.stream()
    stream.handle_request(create(key=b"a"))
    list(poll_responses(stream))
    command = commands.encode(commands.PUT, PutRequest(key=b"a"))
    setup.machine.apply([(1, command), (2, command), (3, command)])
    (response,) = poll_responses(stream)
    assert [event.kv.mod_revision for event in response.events] == [2, 3, 4]


def test_slow_stream_uses_bounded_memory() -> None:
    setup = WatchHarness()
    stream = setup.stream()
    stream.handle_request(create(key=b"a"))
    list(poll_responses(stream))
    (watcher,) = setup.hub._live
    for number in range(50):
        setup.put(b"a", b"%d" % number)
        assert len(watcher.pending) <= 3
    assert setup.hub.slow_watcher_count == 1
    values = []
    while responses := list(poll_responses(stream)):
        values += [event.kv.value for response in responses for event in response.events]
    assert values == [b"%d" % number for number in range(50)]
    assert setup.hub.slow_watcher_count == 0


@pytest.mark.parametrize("sizes", [[10], [100, 1, 1], [40, 40, 40, 40], [1] * 30])
def test_fragments_preserve_all_events_in_order(sizes: list[int]) -> None:
    events = [bytes([number]) * size for number, size in enumerate(sizes)]
    parts = [part for part, _ in run_to_completion(split_events(events, map(len, events), 60))]
    assert [event for part in parts for event in part] == events
    assert all(len(part) == 1 or sum(map(len, part)) < 60 for part in parts)


def test_watchers_share_an_event_with_its_previous_value() -> None:
    harness = WatchHarness()
    harness.put(b"a", b"old")
    stream = harness.stream()
    for _ in range(3):
        stream.handle_request(create(key=b"a", prev_kv=True))
    harness.put(b"a", b"new")
    assert len({id(watcher.pending[0]) for watcher in stream._watchers.values()}) == 1
