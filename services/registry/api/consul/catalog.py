"""`/v1/catalog/`: nodes and services, and registrations for nodes other than the agent's own."""

from collections.abc import Iterator
from contextlib import suppress

from net.http import HttpError, Request, Response
from runtime import Clock
from services.registry.api.consul.definitions import parse_catalogue_check, parse_catalogue_service
from services.registry.api.consul.fields import Json, JsonFields, decode_body
from services.registry.api.consul.filters import FilterableItemType, compile_filter
from services.registry.api.consul.json_objects import (
    has_tags,
    matches_metadata,
    node_json,
    service_json,
    service_node_json,
)
from services.registry.api.consul.query import ConsulQuery, check_datacenter, reject_namespace_and_partition
from services.registry.api.consul.reads import JSON, LazyItems, ReadResponder, encode_json
from services.registry.domain import Instance, RegistryNode, fold_case
from services.registry.interface import NotFound, WatchTopic, WatchTopicKind, after_partial_write
from services.registry.registrar import CatalogueRegistrar

_TRUE = Response(200, b"true", JSON)


class CatalogHandler:
    """Serves `/v1/catalog/`."""

    def __init__(self, reading: ReadResponder, registrar: CatalogueRegistrar, clock: Clock) -> None:
        self._reading = reading
        self._catalogue = reading.catalogue
        self._registrar = registrar
        self._clock = clock

    # ---- reads

    async def list_datacenters(self, rest: str, query: ConsulQuery) -> Response:
        return Response(200, encode_json([self._reading.datacenter], pretty="pretty" in query), JSON)

    async def list_nodes(self, rest: str, query: ConsulQuery) -> Response:
        metadata = query.node_metadata

        def build_items() -> Iterator[dict[str, Json]]:
            for view in self._catalogue.nodes():
                if matches_metadata(view.node.metadata, metadata):
                    yield node_json(view.node, view.index, self._reading.datacenter)

        return await self._reading.respond_with_list(
            query, WatchTopic(WatchTopicKind.NODES), metadata, FilterableItemType.NODE, build_items
        )

    async def list_services(self, rest: str, query: ConsulQuery) -> Response:
        """Handles `/v1/catalog/services`: returns all service names and the tags of each."""
        metadata = query.node_metadata
        text = query.get("filter").strip()
        predicate = compile_filter(text, FilterableItemType.SERVICE_NODE)

        def matching_services() -> Iterator[dict[str, Json] | None]:
            """Yields None for each instance, so that a batch evaluates the filter on a limited number of them."""
            for name in self._catalogue.services():
                tags: set[str] = set()
                is_found = False
                for endpoint in self._catalogue.endpoints(name):
                    has_metadata = matches_metadata(endpoint.node.metadata, metadata)
                    if has_metadata and predicate(service_node_json(endpoint, self._reading.datacenter)):
                        tags.update(endpoint.instance.tags)
                        is_found = True
                    yield None
                if is_found:
                    yield {"Name": name, "Tags": [*sorted(tags)]}

        def build_body() -> "Json | LazyItems":
            if not metadata and not text:
                return {name: [*sorted(tags)] for name, tags in self._catalogue.services().items()}
            return LazyItems(matching_services(), "Name", "Tags")

        # A filter may depend on fields whose changes do not advance the index of the service list.
        topic = WatchTopic(WatchTopicKind.ALL if metadata or text else WatchTopicKind.SERVICES)
        return await self._reading.respond(query, topic, ("services", metadata, text), build_body)

    async def list_service_instances(self, name: str, query: ConsulQuery) -> Response:
        """`/v1/catalog/service/:service`: the instances of a service, whatever their health."""
        tags = query.get_all("tag")
        metadata = query.node_metadata

        def build_items() -> Iterator[dict[str, Json]]:
            for endpoint in self._catalogue.endpoints(name):
                if has_tags(endpoint.instance.tags, tags) and matches_metadata(endpoint.node.metadata, metadata):
                    yield service_node_json(endpoint, self._reading.datacenter)

        key = ("catalogue", tags, metadata)
        return await self._reading.respond_with_list(
            query, WatchTopic(WatchTopicKind.SERVICE, name), key, FilterableItemType.SERVICE_NODE, build_items
        )

    async def get_node(self, name: str, query: ConsulQuery) -> Response:
        """Serves `/v1/catalog/node/:node`: returns a node and its instances by ID, or `null` if it is unknown."""
        return await self._node_response(name, query, by_id=True)

    async def list_node_services(self, name: str, query: ConsulQuery) -> Response:
        """Handles `/v1/catalog/node-services/:node`, which returns a node and a list of its instances."""
        return await self._node_response(name, query, by_id=False)

    async def _node_response(self, name: str, query: ConsulQuery, *, by_id: bool) -> Response:
        text = query.get("filter")
        predicate = compile_filter(text, FilterableItemType.SERVICE)

        def build_body() -> "Json | LazyItems":
            view = self._catalogue.node(name)
            if view is None:
                return None if by_id else {"Node": None, "Services": []}
            items = (service_json(instance, view.index) for instance in view.instances)
            services = LazyItems.filtered(items, predicate, named_by="ID" if by_id else "")
            node = encode_json(node_json(view.node, view.index, self._reading.datacenter), pretty=False)
            services.enclosure = b'{"Node":%b,"Services":' % node, b"}"
            return services

        return await self._reading.respond(query, WatchTopic(WatchTopicKind.NODE, name), (by_id, text), build_body)

    # ---- writes

    async def register(self, request: Request, rest: str, query: ConsulQuery) -> Response:
        """`/v1/catalog/register`: registers a node and, optionally, an instance and checks on it."""
        reject_namespace_and_partition(query)
        fields = decode_body(request.body, "RegisterRequest")
        check_datacenter(fields.get_string("Datacenter"), self._reading.datacenter)
        name = fields.get_string("Node")
        address = fields.get_string("Address")
        if not name:
            raise HttpError(400, "Must provide node")
        keeps_node = fields.get_bool("SkipNodeUpdate")
        if not address and not keeps_node:
            raise HttpError(400, "Must provide address if SkipNodeUpdate is not set")
        # Parse everything before writing anything, so that an invalid check leaves no partial registration.
        service = fields.get_object("Service")
        instance = parse_catalogue_service(service, name) if service is not None else None
        single_check = fields.get_object("Check")
        check_fields = [] if single_check is None else [single_check]
        check_fields += fields.get_objects("Checks")
        now_ms = int(self._clock.wall_s() * 1000)
        checks = [parse_catalogue_check(check, now_ms) for check in check_fields]
        for check in check_fields:
            if fold_case(check.get_string("Node")) not in ("", fold_case(name)):
                raise HttpError(400, f'check node "{check.get_string("Node")}" does not match node "{name}"')
        await self._write_node(
            RegistryNode(name, address, fields.get_string_map("NodeMeta")), instance, keeps_node=keeps_node
        )
        for definition, state in checks:
            try:
                with after_partial_write():
                    await self._registrar.add_check(name, definition, state)
            except NotFound:
                message = f"Unknown service ID '{definition.instance_id}' for check ID '{definition.id}'"
                raise HttpError(400, message) from None
        return _TRUE

    async def _write_node(self, node: RegistryNode, instance: Instance | None, *, keeps_node: bool) -> None:
        # SkipNodeUpdate creates a missing node but never updates one. Clients cannot update the shared node.
        keeps_node = keeps_node or fold_case(node.name) == fold_case(self._registrar.shared_node)
        node_update = None if keeps_node and self._registrar.copy.node(node.name) is not None else node
        if instance is not None:
            await self._registrar.register(instance, (), node=node_update, keep_other_checks=True, take_over=True)
        elif node_update is not None:
            await self._registrar.register_node(node_update)

    async def deregister(self, request: Request, rest: str, query: ConsulQuery) -> Response:
        """`/v1/catalog/deregister`: removes a check, an instance, or a node with its instances and checks.

        As in Consul, removing a missing entry succeeds.
        """
        reject_namespace_and_partition(query)
        fields = decode_body(request.body, "DeregisterRequest")
        check_datacenter(fields.get_string("Datacenter"), self._reading.datacenter)
        node = fields.get_string("Node")
        if not node:
            raise HttpError(400, "Must provide node")
        with suppress(NotFound):
            await self._remove_entry(node, fields)
        return _TRUE

    async def _remove_entry(self, node: str, fields: JsonFields) -> None:
        instance_id = fields.get_string("ServiceID")
        check_id = fields.get_string("CheckID")
        if instance_id:
            await self._registrar.deregister(node, instance_id)
        elif check_id:
            await self._registrar.remove_check(node, check_id)
        elif fold_case(node) == fold_case(self._registrar.shared_node):
            # A Consul agent would register its services again. Here all clients' registrations would be lost.
            raise HttpError(400, f'node "{node}" is shared by all agents: deregister its services one by one')
        else:
            await self._registrar.deregister_node(node)
