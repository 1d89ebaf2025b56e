"""`/v1/agent/`: registrations and check updates, as sent to a local Consul agent.

All registry processes present the same agent, whose services and checks belong to the shared node. A client can
therefore register at one process and update its checks at another.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress

from net.http import HttpError, Request, Response
from net.http.address import parse_ip, split_address
from runtime import Clock
from services.registry import domain
from services.registry.api.consul.definitions import parse_check, parse_check_update, parse_registration
from services.registry.api.consul.fields import Json, decode_body
from services.registry.api.consul.filters import FilterableItemType, compile_filter
from services.registry.api.consul.health import node_checks_json
from services.registry.api.consul.json_objects import agent_service_json, aggregated_status, render_health_check
from services.registry.api.consul.query import ConsulQuery, check_datacenter, parse_bool, reject_namespace_and_partition
from services.registry.api.consul.reads import JSON, JsonItems, LazyItems, ReadResponder, encode_json
from services.registry.interface import Endpoint, NotFound, NotTtlCheck, TtlHeartbeat, WatchTopic, WatchTopicKind
from services.registry.registrar import CatalogueRegistrar

_DONE = Response(200, b"")
_SERVICE_REASON = "Maintenance mode is enabled for this service, but no reason was provided. This is a default message."
_NODE_REASON = "Maintenance mode is enabled for this node, but no reason was provided. This is a default message."
_STATUS_CODES = {domain.Health.PASSING.value: 200, domain.Health.WARNING.value: 429}
"""HTTP status codes of `/v1/agent/health/...` by health. Critical and maintenance are 503."""


class AgentHandler:
    """Serves `/v1/agent/`."""

    def __init__(self, reading: ReadResponder, registrar: CatalogueRegistrar, clock: Clock) -> None:
        self._reading = reading
        self._catalogue = reading.catalogue
        self._registrar = registrar
        self._clock = clock

    @property
    def _shared_node(self) -> str:
        return self._registrar.shared_node

    # ---- reads

    async def list_services(self, rest: str, query: ConsulQuery) -> Response:
        return await self._respond_keyed_by_id(
            query, FilterableItemType.AGENT_SERVICE, "ID", lambda: map(self._service_json, self._agent_endpoints())
        )

    async def get_service(self, instance_id: str, query: ConsulQuery) -> Response:
        self._validate_read(query)
        if query.get("hash"):
            # Responding immediately would make a client that expects to block poll in a tight loop.
            raise HttpError(400, "Blocking by ?hash is not supported; use ?index on /v1/health/service")
        endpoint = self._catalogue.instance(self._shared_node, instance_id)
        if endpoint is None:
            raise HttpError(404, f"unknown service ID: {instance_id}")
        return self._json_response(self._service_json(endpoint), query)

    async def list_checks(self, rest: str, query: ConsulQuery) -> Response:
        return await self._respond_keyed_by_id(
            query, FilterableItemType.CHECK, "CheckID", lambda: node_checks_json(self._catalogue, self._shared_node)
        )

    async def health_by_id(self, instance_id: str, query: ConsulQuery) -> Response:
        """`/v1/agent/health/service/id/:id`: the status code reflects the health."""
        self._validate_read(query)
        endpoint = self._catalogue.instance(self._shared_node, instance_id)
        if endpoint is None:
            reason = f"ServiceId {instance_id} not found"
            missing: Json = {"AggregatedStatus": domain.Health.CRITICAL.value, "Checks": None, "Service": None}
            return self._health_response(404, reason, missing, query)
        status = aggregated_status(endpoint.checks)
        return self._health_response(_STATUS_CODES.get(status, 503), status, self._health_json(endpoint), query)

    async def health_by_name(self, name: str, query: ConsulQuery) -> Response:
        """`/v1/agent/health/service/name/:service`: the worst health among the agent's instances of the service."""
        self._validate_read(query)
        node = domain.fold_case(self._shared_node)

        def find_endpoints() -> list[Endpoint]:
            service_endpoints = self._catalogue.endpoints(name)
            return [endpoint for endpoint in service_endpoints if domain.fold_case(endpoint.instance.node) == node]

        endpoints = find_endpoints()
        body = b""

        def build_items() -> LazyItems:
            nonlocal endpoints
            endpoints = find_endpoints()
            return LazyItems(map(self._health_json, endpoints))

        if endpoints and query.get("format") != "text":
            topic = WatchTopic(WatchTopicKind.SERVICE, name)
            index, body = await self._reading.cached_body(topic, "agent health", build_items, pretty="pretty" in query)
            if index == self._catalogue.last_change_revision(topic):
                endpoints = find_endpoints()  # The request may have waited, and then taken a newer body from the cache.
        if not endpoints:
            return self._health_response(404, f"ServiceName {name} Not Found", [], query)
        statuses = [aggregated_status(endpoint.checks) for endpoint in endpoints]
        worst = max(statuses, key=lambda status: _STATUS_CODES.get(status, 503))
        response = self._health_response(_STATUS_CODES.get(worst, 503), worst, [], query)
        return Response(response.status, body, JSON, response.headers) if body else response

    def _agent_endpoints(self) -> Iterator[Endpoint]:
        view = self._catalogue.node(self._shared_node)
        instances = view.instances if view is not None else ()
        endpoints = (self._catalogue.instance(self._shared_node, instance.id) for instance in instances)
        return (endpoint for endpoint in endpoints if endpoint is not None)

    async def _respond_keyed_by_id(
        self, query: ConsulQuery, shape: FilterableItemType, key_field: str, build_items: Callable[[], JsonItems]
    ) -> Response:
        """Responds with a JSON object of the agent's services or checks, keyed by their field `key_field`."""
        self._validate_read(query)
        text = query.get("filter")
        predicate = compile_filter(text, shape)
        topic = WatchTopic(WatchTopicKind.NODE, self._shared_node)
        key = ("agent", key_field, text)
        _, body = await self._reading.cached_body(
            topic,
            key,
            lambda: LazyItems.filtered(build_items(), predicate, named_by=key_field),
            pretty="pretty" in query,
        )
        return Response(200, body, JSON)

    def _validate_read(self, query: ConsulQuery) -> None:
        reject_namespace_and_partition(query)
        check_datacenter(query.get("dc"), self._reading.datacenter)
        self._reading.check_ready()

    def _service_json(self, endpoint: Endpoint) -> dict[str, Json]:
        return agent_service_json(endpoint.instance, endpoint.index, self._reading.datacenter)

    def _health_json(self, endpoint: Endpoint) -> dict[str, Json]:
        tags = endpoint.instance.tags
        return {
            "AggregatedStatus": aggregated_status(endpoint.checks),
            "Checks": [render_health_check(check, tags if check.service else ()) for check in endpoint.checks],
            "Service": self._service_json(endpoint),
        }

    def _json_response(self, value: Json, query: ConsulQuery) -> Response:
        return Response(200, encode_json(value, pretty="pretty" in query), JSON)

    def _health_response(self, status: int, reason: str, value: Json, query: ConsulQuery) -> Response:
        headers = (("x-consul-reason", _sanitize_header_value(reason)),)
        if query.get("format") == "text":
            return Response(status, reason.encode(), "text/plain", headers)
        return Response(status, encode_json(value, pretty="pretty" in query), JSON, headers)

    # ---- services

    async def register(self, request: Request, rest: str, query: ConsulQuery) -> Response:
        reject_namespace_and_partition(query)
        fields = decode_body(request.body, "ServiceDefinition")
        registration = parse_registration(fields, self._shared_node, _peer_host(request))
        replaces_checks = "replace-existing-checks" in query and query.get("replace-existing-checks") in ("", "true")
        await self._registrar.register(
            registration.instance,
            registration.checks,
            keep_other_checks=not replaces_checks,
            take_over=True,
        )
        return _DONE

    async def deregister(self, instance_id: str, query: ConsulQuery) -> Response:
        reject_namespace_and_partition(query)
        try:
            await self._registrar.deregister(self._shared_node, instance_id)
        except NotFound:
            hint = "Ensure that the service ID is passed, not the service name."
            raise HttpError(404, f'Unknown service ID "{instance_id}". {hint}') from None
        return _DONE

    async def set_service_maintenance(self, instance_id: str, query: ConsulQuery) -> Response:
        enable = _parse_enable_parameter(query)
        reject_namespace_and_partition(query)
        check_id = domain.INSTANCE_MAINTENANCE_ID.format(id=instance_id)
        missing = HttpError(404, f'No service registered with ID "{instance_id}"')
        if enable:
            reason = query.get("reason") or _SERVICE_REASON
            definition = domain.CheckDefinition(
                check_id, "Service Maintenance Mode", domain.CheckKind.MAINTENANCE, instance_id, reason
            )
            try:
                await self._add_maintenance_check(definition)
            except NotFound:
                raise missing from None
            return _DONE
        try:
            await self._registrar.remove_check(self._shared_node, check_id)
        except NotFound:
            if self._catalogue.instance(self._shared_node, instance_id) is None:
                raise missing from None
        return _DONE

    async def set_node_maintenance(self, rest: str, query: ConsulQuery) -> Response:
        """Handles `/v1/agent/maintenance`: sets maintenance mode on the node that all the agent's instances share."""
        enable = _parse_enable_parameter(query)
        if enable:
            reason = query.get("reason") or _NODE_REASON
            await self._add_maintenance_check(
                domain.CheckDefinition(
                    domain.NODE_MAINTENANCE_ID, "Node Maintenance Mode", domain.CheckKind.MAINTENANCE, "", reason
                )
            )
            return _DONE
        with suppress(NotFound):
            await self._registrar.remove_check(self._shared_node, domain.NODE_MAINTENANCE_ID)
        return _DONE

    async def _add_maintenance_check(self, definition: domain.CheckDefinition) -> None:
        if self._catalogue.check(self._shared_node, definition.id) is not None:
            return  # The first reason is kept, as in Consul.
        now_ms = int(self._clock.wall_s() * 1000)
        state = domain.CheckState(domain.Health.CRITICAL, changed_at_ms=now_ms, critical_since_ms=now_ms)
        await self._registrar.add_check(self._shared_node, definition, state)

    # ---- checks

    async def register_check(self, request: Request, rest: str, query: ConsulQuery) -> Response:
        reject_namespace_and_partition(query)
        definition = parse_check(decode_body(request.body, "CheckDefinition"))
        try:
            await self._registrar.add_check(self._shared_node, definition)
        except NotFound:
            raise HttpError(404, f'ServiceID "{definition.instance_id}" does not exist') from None
        return _DONE

    async def deregister_check(self, check_id: str, query: ConsulQuery) -> Response:
        reject_namespace_and_partition(query)
        try:
            await self._registrar.remove_check(self._shared_node, check_id)
        except NotFound:
            raise _unknown_check_error(check_id) from None
        return _DONE

    async def set_check_health(self, check_id: str, query: ConsulQuery, health: domain.Health) -> Response:
        """Handles `/v1/agent/check/pass/:id?note=`, `warn` and `fail`."""
        return await self._update_ttl_check(check_id, health, query.get("note"), query)

    async def update_check(self, request: Request, check_id: str, query: ConsulQuery) -> Response:
        """Handles `/v1/agent/check/update/:id`: sets a TTL check's status and output from the request body."""
        health, output = parse_check_update(decode_body(request.body, "checkUpdate"))
        return await self._update_ttl_check(check_id, health, output, query)

    async def _update_ttl_check(
        self, check_id: str, health: domain.Health, output: str, query: ConsulQuery
    ) -> Response:
        reject_namespace_and_partition(query)
        (error,) = await self._registrar.handle_heartbeats((TtlHeartbeat(self._shared_node, check_id, health, output),))
        if isinstance(error, NotFound):
            raise _unknown_check_error(check_id)
        if isinstance(error, NotTtlCheck):
            raise HttpError(400, f'CheckID "{check_id}" does not have associated TTL')
        if error is not None:
            raise error
        return _DONE


def _parse_enable_parameter(query: ConsulQuery) -> bool:
    if "enable" not in query:
        raise HttpError(400, "Missing value for enable")
    value = parse_bool(query.get("enable"))
    if value is None:
        raise HttpError(400, f'Invalid value for enable: "{query.get("enable")}"')
    return value


def _unknown_check_error(check_id: str) -> HttpError:
    hint = "Ensure that the check ID is passed, not the check name."
    return HttpError(404, f'Unknown check ID "{check_id}". {hint}')


def _peer_host(request: Request) -> str:
    """Returns the client's IP address, or an empty string if it is unknown."""
    if not request.peer:
        return ""
    host = split_address(request.peer)[0]
    try:
        return str(parse_ip(host))
    except ValueError:
        return host


def _sanitize_header_value(text: str) -> str:
    return "".join(letter if letter.isascii() and letter.isprintable() else "?" for letter in text)
