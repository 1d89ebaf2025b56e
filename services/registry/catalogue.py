"""This process's replica of the registry: all records, views of them, and an index for each topic.

Views and indexes depend only on the records. All processes with the same records therefore return the same results,
whether they applied them one by one or loaded them after a restart; test_catalogue.py checks this. For that to hold,
each removal leaves a trace: a tombstone, or a rewrite of the removed record's parent.

Views are built on demand, cached, and invalidated when their content changes.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import TypeAlias, TypeVar

from runtime import Clock
from services.registry.domain import Health, Instance, RegistryNode, fold_case
from services.registry.interface import (
    CatalogueChange,
    CatalogueChangeKind,
    CatalogueStaleness,
    Endpoint,
    HealthCheck,
    NodeView,
    WatchTopic,
    WatchTopicKind,
)
from services.registry.records import CheckRecord, Key, KeyKind, RecordUpdate, StoredRecord, UnreadableRecord
from services.registry.topics import RevisionProgress, TopicIndexes

STALE_S = 4.0
"""Seconds without a message from kv after which the replica is stale. The watch requests progress every second, and
switches to another member after three seconds of silence.
"""
CATCH_UP_S_MAX = 2.0
"""Maximum seconds to wait for this replica to reach an index that a client got from another process. An index that is
still ahead predates a rebuild of kv, and a client that blocked on it would miss all changes.
"""

OwnerT = TypeVar("OwnerT", str, tuple[str, str])
RecordT = TypeVar("RecordT", Instance, CheckRecord, RegistryNode)
FoldedKey: TypeAlias = tuple[str, str]
"""The case-folded node name and ID of an instance or a check."""
_SERVICES = WatchTopic(WatchTopicKind.SERVICES)
_NODES = WatchTopic(WatchTopicKind.NODES)
_CHECKS = WatchTopic(WatchTopicKind.CHECKS)
_ALL = WatchTopic(WatchTopicKind.ALL)
_NO_PLACES: Sequence[FoldedKey] = ()


class MemoryCatalogue:
    """An in-memory `CatalogClient`. `CatalogueMirror` fills it from kv; tests fill it directly."""

    def __init__(self, clock: Clock, *, stale_s: float = STALE_S) -> None:
        self._clock = clock
        self._stale_s = stale_s
        self._last_contact_s = clock.monotonic_s()
        self.is_ready = False
        """Whether the replica has been loaded from kv. Until then it must not serve reads."""
        self.topics = TopicIndexes()
        self.progress = RevisionProgress()
        self._listeners: dict[object, Callable[[Sequence[CatalogueChange]], None]] = {}
        self._clear()

    def _clear(self) -> None:
        self._records: dict[Key, StoredRecord] = {}
        self._of_service: dict[str, list[FoldedKey]] = {}
        self._of_node: dict[str, list[FoldedKey]] = {}
        self._checks_of: dict[FoldedKey, list[FoldedKey]] = {}
        """Checks by owner: `(node, instance id)`, or `(node, "")` for node-level checks."""
        self._names: dict[KeyKind, set[str]] = {KeyKind.NODE: set(), KeyKind.PROCESS: set()}
        self._counts = dict.fromkeys(KeyKind, 0)
        # Views, built on demand.
        self._endpoint_views: dict[FoldedKey, Endpoint] = {}
        self._service_views: dict[str, tuple[Endpoint, ...]] = {}
        self._tag_views: dict[str, frozenset[str]] = {}
        self._services_view: dict[str, frozenset[str]] | None = None
        self._node_views: dict[str, NodeView] = {}
        self._nodes_view: tuple[NodeView, ...] | None = None
        self._check_views: dict[FoldedKey, HealthCheck] = {}
        self._checks_view: tuple[HealthCheck, ...] | None = None

    # ---- filling

    def record_kv_contact(self) -> None:
        self._last_contact_s = self._clock.monotonic_s()

    def reset(self, updates: Iterable[RecordUpdate], revision: int) -> None:
        """Replaces all records with those of one revision, and notifies the listeners that anything may
        have changed.
        """
        self._clear()
        self.topics.clear_indexes()
        for key, value, changed, lease in updates:
            if value is not None:
                self._records[key] = StoredRecord(value, changed, lease)
        self._rebuild_indexes()
        self.is_ready = True
        self.record_kv_contact()
        self._notify_listeners([CatalogueChange(CatalogueChangeKind.RESET, "", "", "", revision)])
        self.topics.wake()
        self.progress.advance(revision)

    def _rebuild_indexes(self) -> None:
        """Builds all indexes at once, which is much faster than `_apply_update` for each record."""
        names = 0
        checks = 0
        nodes = 0
        newest = 0
        """The newest revisions of the topics SERVICES, CHECKS, NODES and ALL."""
        by_service: dict[str, int] = {}
        by_node: dict[str, int] = {}
        at_node: dict[str, int] = {}
        """The newest revision of each node and its node-level checks, which also applies to its instances."""
        services: dict[FoldedKey, str] = {}
        flips: dict[FoldedKey, int] = {}
        """The newest revision of the checks of each instance."""
        for key, (value, revision, _) in self._records.items():
            kind, name, id_ = key
            self._counts[kind] += 1
            if kind in self._names:
                self._names[kind].add(name)
            if kind is KeyKind.BEAT or kind is KeyKind.PROCESS:
                continue
            newest = max(newest, revision)
            if kind is KeyKind.WATERMARK:
                self.topics.advance_watermark(revision)
                continue
            checks = max(checks, revision)
            if kind is KeyKind.SERVICE_TOMBSTONE:
                names = max(names, revision)
                by_service[name] = max(by_service.get(name, 0), revision)
                continue
            by_node[name] = max(by_node.get(name, 0), revision)
            if kind is KeyKind.INSTANCE:
                names = max(names, revision)
                if isinstance(value, Instance):
                    place = (name, id_)
                    service = fold_case(value.service)
                    services[place] = service
                    self._of_service.setdefault(service, []).append(place)
                    self._of_node.setdefault(name, []).append(place)
                    by_service[service] = max(by_service.get(service, 0), revision)
            elif kind is KeyKind.CHECK:
                if isinstance(value, CheckRecord):
                    owner = fold_case(value.definition.instance_id)
                    self._checks_of.setdefault((name, owner), []).append((name, id_))
                    if owner:
                        flips[name, owner] = max(flips.get((name, owner), 0), revision)
                    else:
                        nodes = max(nodes, revision)
                        at_node[name] = max(at_node.get(name, 0), revision)
            else:
                nodes = max(nodes, revision)
                if kind is KeyKind.NODE:
                    at_node[name] = max(at_node.get(name, 0), revision)
        for index in (self._of_service, self._of_node, self._checks_of):
            for places in index.values():
                places.sort()
        for place, service in services.items():
            revision = max(flips.get(place, 0), at_node.get(place[0], 0))
            if revision > by_service[service]:
                by_service[service] = revision
        for topic, revision in ((_ALL, newest), (_SERVICES, names), (_NODES, nodes), (_CHECKS, checks)):
            self.topics.advance_index(topic, revision)
        for service, revision in by_service.items():
            self.topics.advance_index(WatchTopic(WatchTopicKind.SERVICE, service), revision)
        for node, revision in by_node.items():
            self.topics.advance_index(WatchTopic(WatchTopicKind.NODE, node), revision)

    def apply(self, updates: Sequence[RecordUpdate], revision: int) -> None:
        """Applies, in order, the record updates newer than the catalogue's revision, then advances to `revision`."""
        self.record_kv_contact()
        touched: set[WatchTopic] = set()
        changes: list[CatalogueChange] = []
        for update in updates:
            if update.revision > self.progress.revision:
                self._apply_update(update, touched, changes)
        if changes:
            self._notify_listeners(changes)
        self.topics.wake(touched)
        self.progress.advance(revision)

    def _notify_listeners(self, changes: Sequence[CatalogueChange]) -> None:
        for listener in tuple(self._listeners.values()):
            listener(changes)

    def _apply_update(self, update: RecordUpdate, touched: set[WatchTopic], changes: list[CatalogueChange]) -> None:
        key, value, revision, lease = update
        before = self._records.get(key)
        if value is None:
            if before is None:
                return
            del self._records[key]
        else:
            self._records[key] = StoredRecord(value, revision, lease)
        if before is None and value is not None:
            self._counts[key.kind] += 1
        elif before is not None and value is None:
            self._counts[key.kind] -= 1
        old = None if before is None or isinstance(before.value, UnreadableRecord) else before.value
        new = None if isinstance(value, UnreadableRecord) else value
        kind = key.kind
        if kind in self._names:
            if value is None:
                self._names[kind].discard(key.name)
            else:
                self._names[kind].add(key.name)
        if kind is KeyKind.BEAT:
            if (old is None) != (new is None):
                changes.append(
                    CatalogueChange(CatalogueChangeKind.BEAT, key.name, key.id, self._service_of_check(key), revision)
                )
            return
        if kind is KeyKind.PROCESS:
            if (old is None) != (new is None):
                changes.append(CatalogueChange(CatalogueChangeKind.PROCESS, key.name, "", "", revision))
            return
        topics: list[WatchTopic] = [_ALL]
        if kind is KeyKind.INSTANCE:
            assert old is None or isinstance(old, Instance)
            assert new is None or isinstance(new, Instance)
            self._apply_instance_update((key.name, key.id), old, new, revision, topics, changes)
        elif kind is KeyKind.CHECK:
            assert old is None or isinstance(old, CheckRecord)
            assert new is None or isinstance(new, CheckRecord)
            self._apply_check_update((key.name, key.id), old, new, revision, topics, changes)
        elif kind is KeyKind.NODE:
            self._invalidate_node(key.name, topics)
            topics += (_NODES, _CHECKS, WatchTopic(WatchTopicKind.NODE, key.name))
            changes.append(CatalogueChange(CatalogueChangeKind.NODE, key.name, "", "", revision))
        elif kind is KeyKind.SERVICE_TOMBSTONE:
            topics += (_SERVICES, _CHECKS, WatchTopic(WatchTopicKind.SERVICE, key.name))
        elif kind is KeyKind.NODE_TOMBSTONE:
            self._invalidate_node_view(key.name)
            topics += (_NODES, _CHECKS, WatchTopic(WatchTopicKind.NODE, key.name))
        else:
            self.topics.advance_watermark(revision)
        for topic in topics:
            self.topics.advance_index(topic, revision)
        touched.update(topics)

    def _apply_instance_update(
        self,
        place: FoldedKey,
        old: Instance | None,
        new: Instance | None,
        revision: int,
        topics: list[WatchTopic],
        changes: list[CatalogueChange],
    ) -> None:
        # Compare unfolded names: to clients, a change of letter case makes it a different instance.
        was = None if old is None else (old.node, old.id, fold_case(old.service))
        now = None if new is None else (new.node, new.id, fold_case(new.service))
        if was is not None and was != now:
            _remove_from_index(self._of_service, was[2], place)
            self._invalidate_service(was[2])
            topics.append(WatchTopic(WatchTopicKind.SERVICE, was[2]))
            changes.append(CatalogueChange(CatalogueChangeKind.INSTANCE, *was, revision))
        if now is not None:
            if was != now:
                insort(self._of_service.setdefault(now[2], []), place)
            self._invalidate_service(now[2])
            topics.append(WatchTopic(WatchTopicKind.SERVICE, now[2]))
            changes.append(CatalogueChange(CatalogueChangeKind.INSTANCE, *now, revision))
        if (old is None) != (new is None):
            if new is None:
                _remove_from_index(self._of_node, place[0], place)
            else:
                insort(self._of_node.setdefault(place[0], []), place)
        self._endpoint_views.pop(place, None)
        self._invalidate_node_view(place[0])
        self._services_view = None
        self._checks_view = None
        for check in self._checks_of.get(place, _NO_PLACES):
            self._check_views.pop(check, None)
        topics += (_SERVICES, _CHECKS, WatchTopic(WatchTopicKind.NODE, place[0]))

    def _apply_check_update(
        self,
        place: FoldedKey,
        old: CheckRecord | None,
        new: CheckRecord | None,
        revision: int,
        topics: list[WatchTopic],
        changes: list[CatalogueChange],
    ) -> None:
        node = place[0]
        old_owner = fold_case(old.definition.instance_id) if old is not None else None
        new_owner = fold_case(new.definition.instance_id) if new is not None else None
        owners = dict.fromkeys(owner for owner in (old_owner, new_owner) if owner is not None)
        if old_owner != new_owner:
            if old_owner is not None:
                _remove_from_index(self._checks_of, (node, old_owner), place)
            if new_owner is not None:
                insort(self._checks_of.setdefault((node, new_owner), []), place)
        self._check_views.pop(place, None)
        self._checks_view = None
        self._invalidate_node_view(node)
        topics += (_CHECKS, WatchTopic(WatchTopicKind.NODE, node))
        for owner in owners:
            service = ""
            if owner:
                instance = self._get_instance((node, owner))
                service = fold_case(instance.service) if instance is not None else ""
                if service:
                    self._endpoint_views.pop((node, owner), None)
                    self._service_views.pop(service, None)
                    topics.append(WatchTopic(WatchTopicKind.SERVICE, service))
            else:
                self._invalidate_node(node, topics)
                topics.append(_NODES)
            changes.append(CatalogueChange(CatalogueChangeKind.CHECK, *place, service, revision))

    def _invalidate_service(self, service: str) -> None:
        self._service_views.pop(service, None)
        self._tag_views.pop(service, None)

    def _invalidate_node_view(self, node: str) -> None:
        self._node_views.pop(node, None)
        self._nodes_view = None

    def _invalidate_node(self, node: str, topics: list[WatchTopic]) -> None:
        self._invalidate_node_view(node)
        services: dict[str, None] = {}
        for place in self._of_node.get(node, _NO_PLACES):
            self._endpoint_views.pop(place, None)
            instance = self._get_instance(place)
            if instance is not None:
                services[fold_case(instance.service)] = None
        for service in services:
            self._service_views.pop(service, None)
            topics.append(WatchTopic(WatchTopicKind.SERVICE, service))

    # ---- Catalogue

    @property
    def staleness(self) -> CatalogueStaleness:
        silent_s = self._clock.monotonic_s() - self._last_contact_s
        if self.is_ready and silent_s <= self._stale_s:
            return CatalogueStaleness(False, 0)
        return CatalogueStaleness(True, max(1, int(silent_s * 1000)))

    @property
    def revision(self) -> int:
        """The kv revision up to which this in-memory catalogue has applied all changes."""
        return self.progress.revision

    def last_change_revision(self, topic: WatchTopic) -> int:
        """Returns the revision of the latest change to a part of the catalogue. It is at least 1 and never
        decreases.
        """
        return self.topics.index(_case_fold_topic(topic))

    async def wait_for_index(self, topic: WatchTopic, index: int, within_s: float) -> bool:
        """Waits until the change index of a watch topic exceeds `index`. Returns False on timeout."""
        if index > self.revision:
            is_reached = await self.progress.wait_for_revision(index, min(CATCH_UP_S_MAX, within_s))
            if not is_reached and not self.staleness.is_stale:
                return False
        return await self.topics.wait(_case_fold_topic(topic), index, within_s)

    def services(self) -> Mapping[str, AbstractSet[str]]:
        """Returns each service's tags. Names are case-insensitive; the first instance's spelling is used."""
        view = self._services_view
        if view is None:
            view = self._services_view = {}
            for service in sorted(self._of_service):
                first = self._get_instance(self._of_service[service][0])
                view[first.service if first is not None else service] = self._service_tags(service)
        return view

    def endpoints(self, service: str) -> Sequence[Endpoint]:
        """Returns all instances of a service, healthy or not, ordered by node and id. O(1) if nothing has changed."""
        service = fold_case(service)
        view = self._service_views.get(service)
        if view is None:
            places = self._of_service.get(service)
            if places is None:
                return ()
            view = self._service_views[service] = tuple(map(self._get_endpoint, places))
        return view

    def nodes(self) -> Sequence[NodeView]:
        view = self._nodes_view
        if view is None:
            found = (self.node(name) for name in sorted(self._names[KeyKind.NODE]))
            view = self._nodes_view = tuple(node for node in found if node is not None)
        return view

    def node(self, name: str) -> NodeView | None:
        node = self.get_record(Key(KeyKind.NODE, name), RegistryNode)
        if node is None:
            return None
        name = fold_case(name)
        view = self._node_views.get(name)
        if view is None:
            checks = self._checks_of_owner((name, ""))
            instances = [self._get_endpoint(place).instance for place in self._of_node.get(name, _NO_PLACES)]
            index = self.last_change_revision(WatchTopic(WatchTopicKind.NODE, name))
            view = self._node_views[name] = NodeView(node, checks, tuple(instances), index)
        return view

    def instance(self, node: str, instance_id: str) -> Endpoint | None:
        place = (fold_case(node), fold_case(instance_id))
        return self._get_endpoint(place) if self._get_instance(place) is not None else None

    def checks(self) -> Sequence[HealthCheck]:
        view = self._checks_view
        if view is None:
            places = sorted(place for places in self._checks_of.values() for place in places)
            found = (self._get_check(place) for place in places)
            view = self._checks_view = tuple(check for check in found if check is not None)
        return view

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        return self._get_check((fold_case(node), fold_case(check_id)))

    def has_live_heartbeat(self, node: str, check_id: str) -> bool:
        return Key(KeyKind.BEAT, node, check_id) in self._records

    def processes(self) -> Sequence[str]:
        """Returns the sorted names of the live registry processes. All processes agree on them at a given revision."""
        return sorted(self._names[KeyKind.PROCESS])

    def subscribe(self, listener: Callable[[Sequence[CatalogueChange]], None]) -> Callable[[], object]:
        """Calls `listener` with the changes of each revision, in order, after they are applied. Returns a function that
        unsubscribes.

        The listener is called on the event loop and must not block.
        """
        mark = object()
        self._listeners[mark] = listener
        return lambda: self._listeners.pop(mark, None)

    # ---- for writers

    def get_stored(self, key: Key) -> StoredRecord | None:
        return self._records.get(key)

    def get_record(self, key: Key, kind: type[RecordT]) -> RecordT | None:
        """Returns the record stored under `key`, or None if it is missing, undecodable or not of type `kind`."""
        stored = self._records.get(key)
        return stored.value if stored is not None and isinstance(stored.value, kind) else None

    def count(self, kind: KeyKind) -> int:
        return self._counts[kind]

    def keys(self, kind: KeyKind) -> Sequence[Key]:
        """Returns all keys of a kind. O(n) in the total number of records."""
        return [key for key in self._records if key.kind is kind]

    def instances_on(self, node: str) -> Sequence[Instance]:
        found = (self._get_instance(place) for place in self._of_node.get(fold_case(node), _NO_PLACES))
        return [instance for instance in found if instance is not None]

    def get_health_check_keys(self, node: str, instance_id: str) -> Sequence[Key]:
        """Returns the keys of an instance's checks, or of the node-level checks if `instance_id` is empty."""
        owner = (fold_case(node), fold_case(instance_id))
        return [_record_key(KeyKind.CHECK, place) for place in self._checks_of.get(owner, _NO_PLACES)]

    def snapshot(self) -> Mapping[Key, StoredRecord]:
        return dict(self._records)

    # ---- internals

    def _get_instance(self, place: FoldedKey) -> Instance | None:
        return self.get_record(_record_key(KeyKind.INSTANCE, place), Instance)

    def _service_of_check(self, key: Key) -> str:
        check = self._get_check((key.name, key.id))
        return fold_case(check.service) if check is not None else ""

    def _service_tags(self, service: str) -> frozenset[str]:
        tags = self._tag_views.get(service)
        if tags is None:
            places = self._of_service[service]
            found = (self._get_instance(place) for place in places)
            tags = self._tag_views[service] = frozenset(
                tag for instance in found if instance is not None for tag in instance.tags
            )
        return tags

    def _get_check(self, place: FoldedKey) -> HealthCheck | None:
        check = self._check_views.get(place)
        if check is not None:
            return check
        stored = self._records.get(_record_key(KeyKind.CHECK, place))
        if stored is None or not isinstance(stored.value, CheckRecord):
            return None
        record = stored.value
        service = ""
        if record.definition.instance_id:
            instance = self._get_instance((place[0], fold_case(record.definition.instance_id)))
            if instance is None:
                return None
            service = instance.service
        node = self.get_record(Key(KeyKind.NODE, place[0]), RegistryNode)
        name = node.name if node is not None else place[0]
        check = self._check_views[place] = HealthCheck(name, record.definition, record.state, service, stored.revision)
        return check

    def _checks_of_owner(self, owner: FoldedKey) -> tuple[HealthCheck, ...]:
        found = (self._get_check(place) for place in self._checks_of.get(owner, _NO_PLACES))
        return tuple(check for check in found if check is not None)

    def _get_endpoint(self, place: FoldedKey) -> Endpoint:
        endpoint = self._endpoint_views.get(place)
        if endpoint is not None:
            return endpoint
        stored = self._records[_record_key(KeyKind.INSTANCE, place)]
        assert isinstance(stored.value, Instance)
        key = Key(KeyKind.NODE, place[0])
        kept = self._records.get(key)
        node = self.get_record(key, RegistryNode) or RegistryNode(stored.value.node, "")
        checks = self._checks_of_owner(place) + self._checks_of_owner((place[0], ""))
        health = Health.PASSING
        index = max(stored.revision, kept.revision if kept is not None else 0)
        for check in checks:
            index = max(index, check.index)
            if check.state.health.severity > health.severity:
                health = check.state.health
        endpoint = self._endpoint_views[place] = Endpoint(stored.value, node, checks, health, index)
        return endpoint


def _record_key(kind: KeyKind, place: FoldedKey) -> Key:
    """Builds a catalogue record key from `place`, a tuple of names that are already case-folded."""
    return Key._make((kind, *place))


def _case_fold_topic(topic: WatchTopic) -> WatchTopic:
    return WatchTopic(topic.kind, fold_case(topic.name)) if topic.name else topic


def _remove_from_index(index: dict[OwnerT, list[FoldedKey]], owner: OwnerT, place: FoldedKey) -> None:
    """Removes an entry from its owner's list, and deletes the list if it becomes empty."""
    places = index[owner]
    del places[bisect_left(places, place)]
    if not places:
        del index[owner]
