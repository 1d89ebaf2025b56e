"""Tests that a client that applies its watch responses, at any pace, converges on the catalog's state.

Hypothesis generates registrations, health changes, removals and each watcher's reads. Finally, every watcher drains its
queue, and its state must equal the result of its query.
"""

import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from services.registry.api import encoding
from services.registry.api import watch_hub as module
from services.registry.api.encoding import InstanceFilter, ResponseEncoder
from services.registry.api.messages import endpoint_to_message
from services.registry.api.watch_hub import CatalogueWatcher, WatchHub
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Health, Instance
from services.registry.interface import NotFound, TtlHeartbeat
from services.registry.metrics import RegistryCounters
from services.registry.records import RecordUpdate
from services.registry.registrar import CatalogueRegistrar
from tests.unit.services.registry.memory_registry import memory_registry


class FakeClock:
    def wall_s(self) -> float:
        return 1000.0

    def monotonic_s(self) -> float:
        return 1000.0


class WatchClient:
    """A client that applies watch responses to its local state."""

    def __init__(self, watcher: CatalogueWatcher, asked: InstanceFilter) -> None:
        self.watcher = watcher
        self.asked = asked
        self.known: dict[tuple[str, str], pb.Endpoint] = {}
        self.index = 0
        self.snapshots = 0
        self.responses = 0

    async def read(self) -> None:
        for part in await self.watcher.next_responses():
            response = pb.WatchResponse.FromString(part)
            self.responses += 1
            if response.is_snapshot:
                self.snapshots += 1
                self.known.clear()
            for endpoint in response.changed:
                self.known[endpoint.instance.node, endpoint.instance.id] = endpoint
            for key in response.removed:
                del self.known[key.node, key.id]
            assert response.freshness.index >= self.index or not response.freshness.index
            self.index = max(self.index, response.freshness.index)

    async def read_all(self) -> None:
        while self.watcher._needs_snapshot or self.watcher._queue:
            await self.read()


class HubHarness:
    def __init__(self) -> None:
        self.copy: MemoryCatalogue
        self.registrar: CatalogueRegistrar
        self.copy, self.registrar, _ = memory_registry(FakeClock())
        self.counters = RegistryCounters()
        self.hub = WatchHub(self.copy, ResponseEncoder(), self.counters)

    def reader(self, service: str = "web", tags: tuple[str, ...] = (), *, passing_only: bool = False) -> WatchClient:
        asked = InstanceFilter.normalized(service, tags, passing_only=passing_only)
        return WatchClient(self.hub.watch(asked), asked)

    async def register(self, id_: str, service: str = "web", *tags: str) -> None:
        check = CheckDefinition(f"c-{id_}", "", CheckKind.TTL, ttl_ms=1000)
        await self.registrar.register(Instance("", id_, service, tags=tags), [check], take_over=True)

    async def flush(self) -> None:
        await asyncio.sleep(module.BATCH_WINDOW_S * 2)

    def expected(self, asked: InstanceFilter) -> dict[tuple[str, str], pb.Endpoint]:
        services = [asked.service] if asked.service else list(self.copy.services())
        return {
            (one.instance.node, one.instance.id): endpoint_to_message(one)
            for service in services
            for one in self.copy.endpoints(service)
            if asked.matches(one)
        }


STEPS = st.lists(
    st.tuples(
        st.sampled_from(("register", "flip", "flip", "remove", "node", "read", "read", "turn", "reset", "join")),
        st.sampled_from(("a", "b", "c")),
        st.sampled_from(("web", "db")),
        st.integers(0, 3),
    ),
    max_size=30,
)


@settings(max_examples=60, deadline=None)
@given(STEPS)
def test_every_watcher_converges_on_catalog_state(steps: list[tuple[str, str, str, int]]) -> None:
    async def play() -> None:
        setup = HubHarness()
        readers = [
            setup.reader(""),
            setup.reader("web"),
            setup.reader("web", ("t1",)),
            setup.reader("", passing_only=True),
        ]
        for what, id_, service, number in steps:
            if what == "register":
                await setup.register(id_, service, f"t{number}")
            elif what == "flip":
                await setup.registrar.handle_heartbeats([TtlHeartbeat("", f"c-{id_}", list(Health)[number % 3])])
            elif what == "remove":
                try:
                    await setup.registrar.deregister("", id_)
                except NotFound:
                    pass
            elif what == "node":
                node_check = CheckDefinition("serfHealth", "n", CheckKind.NODE)
                try:
                    await setup.registrar.add_check("", node_check, CheckState(list(Health)[number % 3]))
                except NotFound:
                    pass
            elif what == "read":
                await readers[number].read_all()
            elif what == "reset":
                stored = setup.copy.snapshot()
                updates = [
                    RecordUpdate(key, record.value, record.revision, record.lease) for key, record in stored.items()
                ]
                setup.copy.reset(updates, setup.copy.revision)
            elif what == "join":
                readers.append(setup.reader(service, passing_only=bool(number % 2)))
            else:
                await setup.flush()
        await setup.flush()
        await setup.flush()
        for reader in readers:
            await reader.read_all()
            assert reader.known == setup.expected(reader.asked), reader.asked
            reader.watcher.close()
        assert not setup.hub.groups
        assert not setup.hub.by_service

    asyncio.run(play())


async def test_slow_watcher_gets_new_snapshot_without_blocking_others(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "QUEUED_MAX", 3)
    setup = HubHarness()
    await setup.register("a")
    slow = setup.reader()
    quick = setup.reader()
    await slow.read_all()
    await quick.read_all()
    for number in range(20):
        await setup.registrar.handle_heartbeats([TtlHeartbeat("", "c-a", list(Health)[number % 3])])
        await setup.flush()
        await quick.read_all()
        assert len(slow.watcher._queue) <= 3
    assert quick.snapshots == 1
    await slow.read_all()
    assert slow.snapshots == 2
    assert slow.known == quick.known == setup.expected(slow.asked)
    assert setup.counters.overflows == 1


async def test_change_is_encoded_once_per_filter() -> None:
    setup = HubHarness()
    await setup.register("a")
    readers = [setup.reader() for _ in range(200)]
    for reader in readers:
        await reader.read_all()
    await setup.registrar.handle_heartbeats([TtlHeartbeat("", "c-a", Health.PASSING)])
    await setup.flush()
    assert (setup.counters.deltas, setup.counters.deltas_sent) == (1, 200)
    assert len({id(reader.watcher._queue[0]) for reader in readers}) == 1


async def test_simultaneous_changes_are_batched() -> None:
    setup = HubHarness()
    reader = setup.reader()
    await reader.read_all()
    for number in range(50):
        await setup.register(f"i{number}")
    await setup.flush()
    await reader.read_all()
    assert len(reader.known) == 50
    assert reader.responses <= 4


async def test_watchers_end_with_the_process() -> None:
    setup = HubHarness()
    reader = setup.reader()
    await reader.read_all()
    waiting = asyncio.create_task(reader.watcher.next_responses())
    await asyncio.sleep(0)
    setup.hub.stop()
    assert await waiting == ()
    reader.watcher.close()


async def test_stale_snapshot_is_flagged() -> None:
    setup = HubHarness()
    await setup.register("a")
    setup.copy._last_contact_s = -1000.0
    (part,) = await setup.hub.watch(InstanceFilter.normalized("web", (), passing_only=False)).next_responses()
    assert pb.WatchResponse.FromString(part).freshness.stale


async def test_idle_watcher_is_notified_of_staleness(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "FRESHNESS_S", 0.01)
    setup = HubHarness()
    await setup.register("a")
    reader = setup.reader()
    await reader.read_all()
    running = asyncio.create_task(setup.hub.run())
    await asyncio.sleep(0)
    for heard_s, stale in ((-1000.0, True), (1000.0, False)):
        setup.copy._last_contact_s = heard_s
        (part,) = await reader.watcher.next_responses()
        response = pb.WatchResponse.FromString(part)
        assert response.freshness.stale is stale
        assert response.freshness.index == reader.index
        assert not response.changed
        assert not response.is_snapshot
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_case_change_replaces_old_instance_id() -> None:
    setup = HubHarness()
    readers = [setup.reader("WEB"), setup.reader("")]
    await setup.register("A", "Web")
    await setup.flush()
    for reader in readers:
        await reader.read_all()
        assert list(reader.known) == [("orrery", "A")]
    await setup.register("a", "web")
    await setup.flush()
    for reader in readers:
        await reader.read_all()
        assert list(reader.known) == [("orrery", "a")]


async def test_large_changes_and_snapshots_are_encoded_as_they_are_read(monkeypatch: pytest.MonkeyPatch) -> None:
    for owner, name in (
        (module, "QUEUED_BYTES_MAX"),
        (module, "SNAPSHOT_BYTES_MAX"),
        (encoding, "WATCH_RESPONSE_BYTES_MAX"),
    ):
        monkeypatch.setattr(owner, name, 2000)
    setup = HubHarness()
    reader = setup.reader()
    await reader.read_all()
    for number in range(20):
        await setup.register(f"i{number}", "web", "x" * 1000)
    await setup.flush()
    await reader.read_all()
    assert reader.known == setup.expected(reader.asked)
    encode = ResponseEncoder.encode_endpoint
    encoded = []
    monkeypatch.setattr(ResponseEncoder, "encode_endpoint", lambda *a, **k: (encoded.append(a), encode(*a, **k))[1])
    (group,) = setup.hub.groups.values()
    group._sent_endpoints.clear()  # All instances change, as when a check of their node does.
    group.mark_dirty(None)
    await setup.flush()
    responses = await reader.watcher.next_responses()
    assert len(encoded) < 10
    assert sum(len(pb.WatchResponse.FromString(each).changed) for each in responses) == 20
