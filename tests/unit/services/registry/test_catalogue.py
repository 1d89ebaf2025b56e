import asyncio

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Health, Instance, RegistryNode
from services.registry.interface import (
    CatalogueChange,
    CatalogueChangeKind,
    CatalogueStaleness,
    Endpoint,
    WatchTopic,
    WatchTopicKind,
)
from services.registry.records import (
    CheckRecord,
    HeartbeatRecord,
    Key,
    KeyKind,
    ProcessRecord,
    Record,
    RecordUpdate,
    Tombstone,
)
from tests.waiting import until

NODES = ("n1", "n2")
IDS = ("a", "b", "c")
SERVICES = ("web", "db")
HEALTHS = tuple(Health)


class FakeClock:
    def __init__(self) -> None:
        self.now_s = 100.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


class Kv:
    """A model of kv: the records, and the registrar's transactions on them."""

    def __init__(self) -> None:
        self.records: dict[Key, tuple[Record, int]] = {}
        self.revision = 1

    def commit(self, *writes: tuple[Key, Record | None]) -> list[RecordUpdate]:
        self.revision += 1
        updates = []
        for key, value in writes:
            if value is None:
                self.records.pop(key, None)
            else:
                self.records[key] = (value, self.revision)
            updates.append(RecordUpdate(key, value, self.revision))
        return updates

    def all(self) -> list[RecordUpdate]:
        return [
            RecordUpdate(key, value, revision)
            for key, (value, revision) in sorted(self.records.items(), key=lambda item: (item[0].kind.value, item[0]))
        ]


def key_of(kind: KeyKind, name: str, id_: str = "") -> Key:
    return Key(kind, name, id_)


def step(kv: Kv, what: str, node: str, id_: str, service: str, health: Health) -> list[RecordUpdate]:
    """Commits one transaction and returns its updates, or none if the step does not apply."""
    place = key_of(KeyKind.INSTANCE, node, id_)
    node_key = key_of(KeyKind.NODE, node)
    held = kv.records.get(place)
    instance = held[0] if held is not None else None
    check = key_of(KeyKind.CHECK, node, f"c-{id_}")
    if what == "node":
        return kv.commit((node_key, RegistryNode(node, f"10.0.0.{len(health)}")))
    if node_key not in kv.records:
        return kv.commit((node_key, RegistryNode(node, "10.0.0.1")))
    if what == "instance":
        writes: list[tuple[Key, Record | None]] = [(place, Instance(node, id_, service, tags=(health.value,)))]
        if isinstance(instance, Instance) and instance.service != service:
            writes.append((key_of(KeyKind.SERVICE_TOMBSTONE, instance.service), Tombstone()))
        return kv.commit(*writes)
    if what == "node check":
        definition = CheckDefinition("serfHealth", "node", CheckKind.NODE)
        return kv.commit(
            (node_key, kv.records[node_key][0]),
            (key_of(KeyKind.CHECK, node, "serfHealth"), CheckRecord(definition, CheckState(health))),
        )
    if not isinstance(instance, Instance):
        return []
    if what == "check":
        definition = CheckDefinition(f"c-{id_}", "c", CheckKind.TTL, instance_id=id_, ttl_ms=1000)
        return kv.commit((place, instance), (check, CheckRecord(definition, CheckState(health))))
    if what == "flip" and check in kv.records:
        record = kv.records[check][0]
        assert isinstance(record, CheckRecord)
        return kv.commit((check, CheckRecord(record.definition, CheckState(health))))
    if what == "remove check" and check in kv.records:
        return kv.commit((check, None), (place, instance))
    if what == "remove":
        writes = [(check, None)] if check in kv.records else []
        return kv.commit(
            *writes,
            (place, None),
            (key_of(KeyKind.SERVICE_TOMBSTONE, instance.service), Tombstone()),
            (key_of(KeyKind.NODE_TOMBSTONE, node), Tombstone()),
        )
    return []


STEPS = st.lists(
    st.tuples(
        st.sampled_from(
            ("node", "instance", "instance", "check", "node check", "flip", "flip", "remove check", "remove")
        ),
        st.sampled_from(NODES),
        st.sampled_from(IDS),
        st.sampled_from(SERVICES),
        st.sampled_from(HEALTHS),
    ),
    max_size=40,
)

TOPICS = [
    *(
        WatchTopic(kind)
        for kind in (WatchTopicKind.SERVICES, WatchTopicKind.NODES, WatchTopicKind.CHECKS, WatchTopicKind.ALL)
    ),
    *(WatchTopic(WatchTopicKind.SERVICE, service) for service in SERVICES),
    *(WatchTopic(WatchTopicKind.NODE, node) for node in NODES),
]


def model_endpoints(kv: Kv, service: str) -> list[tuple[str, str, Health, str]]:
    """Computes the node, ID, health and address of a service's instances from the records alone."""
    found = []
    for key, (value, _) in kv.records.items():
        if not isinstance(value, Instance) or value.service != service:
            continue
        worst = 0
        for other, (record, _) in kv.records.items():
            if not isinstance(record, CheckRecord) or other.name != key.name:
                continue
            if record.definition.instance_id in ("", value.id):
                worst = max(worst, record.state.health.severity)
        node = kv.records[Key(KeyKind.NODE, key.name)][0]
        assert isinstance(node, RegistryNode)
        found.append((key.name, key.id, HEALTHS[worst], node.address))
    return sorted(found)


def visible_state(catalogue: MemoryCatalogue) -> object:
    return (
        {name: set(tags) for name, tags in catalogue.services().items()},
        {service: list(catalogue.endpoints(service)) for service in SERVICES},
        list(catalogue.nodes()),
        list(catalogue.checks()),
        {topic: catalogue.last_change_revision(topic) for topic in TOPICS},
    )


def summarize(endpoint: Endpoint) -> tuple[str, str, Health, str]:
    return (endpoint.instance.node, endpoint.instance.id, endpoint.health, endpoint.address)


@settings(max_examples=120, deadline=None)
@given(STEPS)
def test_incremental_and_reloaded_catalogs_match_model(
    steps: list[tuple[str, str, str, str, Health]],
) -> None:
    kv = Kv()
    clock = FakeClock()
    following = MemoryCatalogue(clock)
    following.reset((), 1)
    before = {topic: following.last_change_revision(topic) for topic in TOPICS}
    for one in steps:
        earlier = visible_state(following)
        updates = step(kv, *one)
        if not updates:
            continue
        following.apply(updates, kv.revision)
        anew = MemoryCatalogue(clock)
        anew.reset(kv.all(), kv.revision)
        assert visible_state(following) == visible_state(anew)
        for service in SERVICES:
            assert list(map(summarize, following.endpoints(service))) == model_endpoints(kv, service)
        after = {topic: following.last_change_revision(topic) for topic in TOPICS}
        assert all(after[topic] >= before[topic] for topic in TOPICS)
        if visible_state(following) != earlier:
            assert after[WatchTopic(WatchTopicKind.ALL)] == kv.revision
        before = after


@settings(max_examples=60, deadline=None)
@given(STEPS)
def test_topic_contents_change_only_with_its_index(steps: list[tuple[str, str, str, str, Health]]) -> None:
    kv = Kv()
    catalogue = MemoryCatalogue(FakeClock())
    catalogue.reset((), 1)
    seen: dict[WatchTopic, dict[int, object]] = {}
    for one in steps:
        catalogue.apply(step(kv, *one), kv.revision)
        views: dict[WatchTopic, object] = {
            WatchTopic(WatchTopicKind.SERVICES): {name: set(tags) for name, tags in catalogue.services().items()},
            WatchTopic(WatchTopicKind.NODES): [(view.node, view.checks) for view in catalogue.nodes()],
            WatchTopic(WatchTopicKind.CHECKS): list(catalogue.checks()),
        }
        for service in SERVICES:
            views[WatchTopic(WatchTopicKind.SERVICE, service)] = list(catalogue.endpoints(service))
        for node in NODES:
            views[WatchTopic(WatchTopicKind.NODE, node)] = catalogue.node(node)
        for topic, view in views.items():
            assert seen.setdefault(topic, {}).setdefault(catalogue.last_change_revision(topic), view) == view


def filled_catalog() -> tuple[Kv, MemoryCatalogue, FakeClock]:
    kv = Kv()
    clock = FakeClock()
    catalogue = MemoryCatalogue(clock)
    catalogue.reset(
        kv.commit(
            (Key(KeyKind.NODE, "n1"), RegistryNode("n1", "10.0.0.1")),
            (Key(KeyKind.INSTANCE, "n1", "a"), Instance("n1", "a", "web", port=80)),
            (Key(KeyKind.INSTANCE, "n1", "b"), Instance("n1", "b", "db", port=81)),
        ),
        kv.revision,
    )
    return kv, catalogue, clock


def test_endpoint_lists_are_cached_until_changed() -> None:
    kv, catalogue, _ = filled_catalog()
    web = catalogue.endpoints("web")
    db = catalogue.endpoints("db")
    catalogue.apply(step(kv, "check", "n1", "b", "db", Health.WARNING), kv.revision)
    assert catalogue.endpoints("web") is web
    assert catalogue.endpoints("db") is not db
    assert db[0].health is Health.PASSING


async def test_wait_ends_only_on_change_of_its_topic() -> None:
    kv, catalogue, _ = filled_catalog()
    web = WatchTopic(WatchTopicKind.SERVICE, "web")
    db = WatchTopic(WatchTopicKind.SERVICE, "db")
    waits = [
        asyncio.create_task(catalogue.wait_for_index(topic, catalogue.last_change_revision(topic), 30))
        for topic in (web, db)
    ]
    await asyncio.sleep(0)
    assert catalogue.topics.waiter_count == 2
    catalogue.apply(step(kv, "check", "n1", "b", "db", Health.WARNING), kv.revision)
    assert await waits[1]
    assert not waits[0].done()
    waits[0].cancel()
    await asyncio.gather(waits[0], return_exceptions=True)
    assert catalogue.topics.waiter_count == 0
    assert not await catalogue.wait_for_index(web, catalogue.last_change_revision(web), 0.01)
    assert await catalogue.wait_for_index(web, 0, 0)


async def test_index_beyond_kv_revision_does_not_block(monkeypatch: pytest.MonkeyPatch) -> None:
    kv, catalogue, clock = filled_catalog()
    web = WatchTopic(WatchTopicKind.SERVICE, "web")
    # The index comes from another process that is ahead of this one.
    waiting = asyncio.create_task(catalogue.wait_for_index(web, kv.revision + 1, 30))
    await asyncio.sleep(0)
    catalogue.apply((), kv.revision + 1)
    await until(lambda: catalogue.topics.waiter_count == 1)
    waiting.cancel()
    monkeypatch.setattr("services.registry.catalogue.CATCH_UP_S_MAX", 0.0)
    assert not await catalogue.wait_for_index(web, kv.revision + 100, 30)
    # While kv is unavailable, its current revision is unknown, so the query waits.
    clock.now_s += 60
    waiting = asyncio.create_task(catalogue.wait_for_index(web, kv.revision + 100, 30))
    await until(lambda: catalogue.topics.waiter_count == 1)
    waiting.cancel()


async def test_reset_wakes_waiters_with_older_index() -> None:
    kv, catalogue, _ = filled_catalog()
    topic = WatchTopic(WatchTopicKind.SERVICE, "web")
    waiting = asyncio.create_task(catalogue.wait_for_index(topic, catalogue.last_change_revision(topic), 30))
    await asyncio.sleep(0)
    step(kv, "remove", "n1", "a", "web", Health.PASSING)
    catalogue.reset(kv.all(), kv.revision)
    assert await waiting
    assert catalogue.last_change_revision(topic) == kv.revision
    assert catalogue.endpoints("web") == ()


def test_listeners_are_notified_after_changes_apply() -> None:
    kv, catalogue, _ = filled_catalog()
    heard: list[CatalogueChange] = []

    def listen(changes: object) -> None:
        assert isinstance(changes, list)
        assert len(catalogue.endpoints("web")) == 0
        heard.extend(changes)

    end = catalogue.subscribe(listen)
    catalogue.apply(step(kv, "remove", "n1", "a", "web", Health.PASSING), kv.revision)
    assert heard == [CatalogueChange(CatalogueChangeKind.INSTANCE, "n1", "a", "web", kv.revision)]
    end()
    catalogue.apply(step(kv, "remove", "n1", "b", "db", Health.PASSING), kv.revision)
    assert len(heard) == 1


def test_already_applied_updates_are_ignored() -> None:
    kv, catalogue, _ = filled_catalog()
    old = step(kv, "instance", "n1", "a", "web", Health.WARNING)
    step(kv, "remove", "n1", "a", "web", Health.WARNING)
    catalogue.reset(kv.all(), kv.revision)
    catalogue.apply(old, kv.revision)
    assert catalogue.instance("n1", "a") is None


def test_heartbeat_and_process_changes_notify_without_raising_index() -> None:
    kv, catalogue, _ = filled_catalog()
    catalogue.apply(step(kv, "check", "n1", "a", "web", Health.PASSING), kv.revision)
    index = catalogue.last_change_revision(WatchTopic(WatchTopicKind.ALL))
    heard: list[CatalogueChange] = []
    catalogue.subscribe(heard.extend)
    beat = Key(KeyKind.BEAT, "n1", "c-a")
    process = Key(KeyKind.PROCESS, "registry-1")
    catalogue.apply([RecordUpdate(beat, HeartbeatRecord(10), 50, 7), RecordUpdate(process, ProcessRecord(), 51, 8)], 51)
    assert catalogue.has_live_heartbeat("n1", "c-a")
    assert catalogue.processes() == ["registry-1"]
    catalogue.apply(
        [RecordUpdate(beat, HeartbeatRecord(20), 52, 9), RecordUpdate(beat, None, 53), RecordUpdate(process, None, 54)],
        54,
    )
    assert not catalogue.has_live_heartbeat("n1", "c-a")
    assert catalogue.processes() == []
    assert [(change.kind, change.service) for change in heard] == [
        (CatalogueChangeKind.BEAT, "web"),
        (CatalogueChangeKind.PROCESS, ""),
        (CatalogueChangeKind.BEAT, "web"),
        (CatalogueChangeKind.PROCESS, ""),
    ]
    assert catalogue.last_change_revision(WatchTopic(WatchTopicKind.ALL)) == index


def test_the_watermark_raises_every_index() -> None:
    _, catalogue, _ = filled_catalog()
    catalogue.apply([RecordUpdate(Key(KeyKind.WATERMARK, ""), Tombstone(), 90)], 90)
    assert all(catalogue.last_change_revision(topic) == 90 for topic in TOPICS)
    assert catalogue.last_change_revision(WatchTopic(WatchTopicKind.SERVICE, "never seen")) == 90


def test_catalog_becomes_stale_without_kv_contact() -> None:
    _, catalogue, clock = filled_catalog()
    assert catalogue.staleness == CatalogueStaleness(False, 0)
    clock.now_s += 10
    assert catalogue.staleness == CatalogueStaleness(True, 10_000)
    catalogue.record_kv_contact()
    assert catalogue.staleness == CatalogueStaleness(False, 0)


async def test_reaching_a_revision() -> None:
    kv, catalogue, _ = filled_catalog()
    ahead = asyncio.create_task(catalogue.progress.wait_for_revision(kv.revision + 1, 30))
    far = asyncio.create_task(catalogue.progress.wait_for_revision(kv.revision + 2, 0.01))
    await asyncio.sleep(0)
    catalogue.apply((), kv.revision + 1)
    assert await ahead
    assert not await far


def test_unknown_lookups_return_empty_results() -> None:
    _, catalogue, _ = filled_catalog()
    assert catalogue.instance("n1", "nobody") is None
    assert catalogue.node("n9") is None
    assert catalogue.check("n1", "nothing") is None
    assert catalogue.endpoints("nothing") == ()
    assert catalogue.last_change_revision(WatchTopic(WatchTopicKind.SERVICE, "nothing")) == 1
