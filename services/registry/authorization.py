"""One client's access to the catalogue in a cluster with users. Resources are lowercase service and node names.

Only holders of the cluster key may change Orrery's own services and their nodes. Processes send the internal token to
the instances of these services, so any other client that could register one would obtain all permissions.
"""

from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from cluster.deployment.catalog import RESERVED_NAMES, SHARED_NAMES
from cluster.pipeline import Caller
from cluster.presence.identity import is_orrery_process
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Instance, fold_case
from services.registry.hidden_nodes import HiddenNodes
from services.registry.interface import Endpoint, HealthCheck, NodeView, PermissionDenied
from services.registry.records import CheckRecord, Key, KeyKind
from services.registry.registrar import CatalogueRegistrar
from services.registry.route_ownership import authorize_route_tags, serialize_route_changes
from services.registry.write_plans import WritePlan

if TYPE_CHECKING:
    from cluster.users.access import Principal

SERVICE = "service"
NODE = "node"


def visible_catalogue(catalogue: MemoryCatalogue, principal: "Principal") -> MemoryCatalogue:
    """Returns a view of the catalogue that omits what the client may not read at the time of each call."""
    return cast(MemoryCatalogue, _VisibleCatalogue(catalogue, principal))


def authorized_registrar(registrar: CatalogueRegistrar, caller: Caller) -> CatalogueRegistrar:
    """Returns a registrar whose writes raise PermissionDenied unless the client may make them."""
    return replace(registrar, authorize=_WriteAuthorizer(registrar, caller).authorize)


def _is_reserved(instance: Instance) -> bool:
    """Returns whether other processes would take an instance for one of Orrery's own."""
    name = fold_case(instance.service)
    if name in SHARED_NAMES:
        return is_orrery_process(instance.id, instance.node, instance.metadata)
    return name in RESERVED_NAMES


class _VisibleCatalogue:
    """Filters the catalogue's queries. A node is visible with a grant for it or for one of its instances."""

    def __init__(self, catalogue: MemoryCatalogue, principal: "Principal") -> None:
        self._catalogue = catalogue
        self._principal = principal
        self._policy = principal.policy
        self._hidden = HiddenNodes.of(self._policy)

    def __getattr__(self, name: str) -> Any:
        if name not in ("is_ready", "staleness", "revision", "last_change_revision", "wait_for_index", "topics"):
            raise AttributeError(f"{name} has no filtered form")
        return getattr(self._catalogue, name)

    def services(self) -> Mapping[str, AbstractSet[str]]:
        services = {name: tags for name, tags in self._catalogue.services().items() if self._may_read(name)}
        if not self._hidden_nodes().ranges:
            return services
        visible_tags: dict[str, set[str]] = {}
        for name in services:
            for endpoint in self.endpoints(name):
                visible_tags.setdefault(name, set()).update(endpoint.instance.tags)
        return visible_tags

    def endpoints(self, service: str) -> Sequence[Endpoint]:
        endpoints = self._catalogue.endpoints(service) if self._may_read(service) else ()
        hidden = self._hidden_nodes()
        if not hidden.ranges:
            return endpoints
        return [endpoint for endpoint in endpoints if not hidden.includes(endpoint.instance.node)]

    def instance(self, node: str, instance_id: str) -> Endpoint | None:
        if self._hidden_nodes().includes(node):
            return None
        endpoint = self._catalogue.instance(node, instance_id)
        if endpoint is None or not self._may_read(endpoint.instance.service):
            return None
        return endpoint

    def nodes(self) -> Sequence[NodeView]:
        return [view for view in map(self._filter_node, self._catalogue.nodes()) if view is not None]

    def node(self, name: str) -> NodeView | None:
        return self._filter_node(self._catalogue.node(name))

    def checks(self) -> Sequence[HealthCheck]:
        return [check for check in self._catalogue.checks() if self._may_read_check(check)]

    def check(self, node: str, check_id: str) -> HealthCheck | None:
        check = self._catalogue.check(node, check_id)
        if check is None or not self._may_read_check(check):
            return None
        return check

    def _hidden_nodes(self) -> HiddenNodes:
        policy = self._principal.policy
        if policy is not self._policy:
            self._hidden = HiddenNodes.of(policy)
            self._policy = policy
        return self._hidden

    def _may_read(self, name: str, kind: str = SERVICE) -> bool:
        return self._principal.allows("read", fold_case(name), kind)

    def _may_read_check(self, check: HealthCheck) -> bool:
        if self._hidden_nodes().includes(check.node):
            return False
        return self._may_read(check.service) if check.service else self._may_read(check.node, NODE)

    def _filter_node(self, view: NodeView | None) -> NodeView | None:
        if view is None or self._hidden_nodes().includes(view.node.name):
            return None
        instances = [instance for instance in view.instances if self._may_read(instance.service)]
        if not instances and not self._may_read(view.node.name, NODE):
            return None
        return replace(view, instances=instances)


class _WriteAuthorizer:
    """Checks write plans. A plan commits only if its records are unchanged, so a stale replica cannot admit a write."""

    def __init__(self, registrar: CatalogueRegistrar, caller: Caller) -> None:
        self._catalogue = registrar.copy
        self._shared = registrar.shared
        self._caller = caller

    def authorize(self, plan: WritePlan) -> None:
        """Requires write access to the stored and the new owner of each record. Raises PermissionDenied.

        Adds the guards and writes on which the ownership of routes depends to `plan`.
        """
        serialize_route_changes(self._caller, plan, self._catalogue)
        principal = self._caller.principal
        if principal is None or principal.holds_cluster_key:
            return
        planned_tags: set[tuple[str, str]] = set()
        for key in {**plan.guards, **plan.writes}:
            stored = self._catalogue.get_stored(key)
            write = plan.writes.get(key)
            old_record = None if stored is None else stored.value
            new_record = None if write is None else write.value
            for record in (old_record, new_record):
                if isinstance(record, Instance):
                    self._require_instance(record)
                elif isinstance(record, CheckRecord):
                    self._require_owner(key.name, record.definition.instance_id)
            if isinstance(new_record, Instance):
                authorize_route_tags(self._caller, new_record, self._catalogue.services, planned_tags)
            if key.kind is KeyKind.NODE and write is not None:
                # The first registration creates the shared node.
                creates_shared_node = old_record is None and new_record == self._shared
                if not creates_shared_node:
                    self._require_node(key.name)

    def _require_owner(self, node: str, instance_id: str) -> None:
        if not instance_id:
            self._require_node(node)
            return
        owner = self._catalogue.get_record(Key(KeyKind.INSTANCE, node, instance_id), Instance)
        if owner is not None:
            self._require_instance(owner)

    def _require_instance(self, instance: Instance) -> None:
        self._require(SERVICE, instance.service, is_reserved=_is_reserved(instance))

    def _require_node(self, name: str) -> None:
        self._require(NODE, name, is_reserved=any(map(_is_reserved, self._catalogue.instances_on(name))))

    def _require(self, kind: str, name: str, *, is_reserved: bool) -> None:
        if not self._caller.allows("write", fold_case(name), kind):
            self._caller.deny(f"write {kind} {fold_case(name)!r}")
            user = self._caller.user
            raise PermissionDenied(
                f"Permission denied: token of '{user}' lacks permission '{kind}:write' on \"{name}\""
            )
        if is_reserved:
            self._caller.deny(f"write reserved {kind} {name!r}")
            raise PermissionDenied(
                f'Permission denied: the {kind} "{name}" is reserved for the cluster\'s own processes'
            )
