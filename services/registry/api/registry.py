"""The registry's gRPC API, `orrery.registry.v1.Registry`."""

import asyncio
from collections.abc import AsyncIterator, Callable
from copy import copy as copy_object
from dataclasses import KW_ONLY, dataclass, field
from typing import TYPE_CHECKING, Any, NoReturn, TypeAlias

import grpc
import grpc.aio
from grpc import StatusCode

from cluster.pb.orrery.registry.v1 import registry_pb2 as pb
from cluster.pipeline.grpc_request import caller_of_call
from net.rpc.response_budget import ResponseBudget
from net.rpc.servicers import Behavior, Unary, add_servicer
from services.registry import domain, interface, limits, validation
from services.registry.api import messages
from services.registry.api.encoding import InstanceFilter, ResponseEncoder
from services.registry.api.watch_hub import WatchHub
from services.registry.authorization import SERVICE, authorized_registrar, visible_catalogue
from services.registry.catalogue import MemoryCatalogue
from services.registry.checks.checks import CheckRunner
from services.registry.hidden_nodes import HiddenNodes
from services.registry.metrics import RegistryCounters
from services.registry.records import KeyKind
from services.registry.registrar import CatalogueRegistrar

if TYPE_CHECKING:
    from cluster.users.access import AccessControl, Principal

Context: TypeAlias = "grpc.aio.ServicerContext[Any, Any]"

_CODES: dict[type[interface.RegistryError], StatusCode] = {
    interface.InvalidRequest: StatusCode.INVALID_ARGUMENT,
    interface.NotFound: StatusCode.NOT_FOUND,
    interface.AlreadyExists: StatusCode.ALREADY_EXISTS,
    interface.PermissionDenied: StatusCode.PERMISSION_DENIED,
    interface.NotTtlCheck: StatusCode.FAILED_PRECONDITION,
    interface.ResponseTooLarge: StatusCode.RESOURCE_EXHAUSTED,
    interface.StoreUnavailable: StatusCode.UNAVAILABLE,
}
_CODE_NAMES = {code.value[0]: code.name for code in StatusCode}
MAINTENANCE_NAME = "Maintenance mode"
FILTER_TAGS_MAX = 64


@dataclass(eq=False)
class RegistryServicer:
    """Serves `orrery.registry.v1.Registry`."""

    copy: MemoryCatalogue
    registrar: CatalogueRegistrar
    checks: Callable[[], CheckRunner | None]
    """Returns this process's health check runner, or None if it has not started yet."""
    counters: RegistryCounters
    _: KW_ONLY
    node: str
    watchers_max: int
    waiting_max: int
    access: "AccessControl | None" = None
    """The users, or None in a cluster without them."""
    budget: ResponseBudget = field(default_factory=ResponseBudget)
    """The process's memory budget, to which the servers charge the responses that they are sending."""

    def __post_init__(self) -> None:
        self._encoder = ResponseEncoder()
        self._hub = WatchHub(self.copy, self._encoder, self.counters)
        self._stopped = asyncio.Event()
        self._client: Principal | None = None
        """The client of the unary call for which this servicer is a copy."""

    async def run(self) -> None:
        await self._hub.run()

    def stop(self) -> None:
        """Ends all streams, so that clients fail over to another process."""
        self._stopped.set()
        self._hub.stop()

    def add_to_server(self, server: grpc.aio.Server) -> None:
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Registry"], self, self._adapt)

    def _adapt(self, method: Unary) -> Behavior:
        """Wraps a unary method so that it runs with the client's grants, and maps its errors to statuses."""
        if self.access is None:
            return _with_error_mapping(method)

        async def handle(request: Any, context: Any) -> object:
            principal = context.principal
            servicer = self
            caller = caller_of_call(context)
            if not principal.holds_cluster_key:
                servicer = copy_object(self)
                servicer._client = principal
                servicer.registrar = authorized_registrar(self.registrar, caller)
                if isinstance(request, pb.ListServicesRequest | pb.ListNodesRequest):
                    servicer.copy = visible_catalogue(self.copy, principal)
            response = await _with_error_mapping(getattr(servicer, method.__name__))(request, context)
            # The grant may have been revoked during a blocking query.
            service = domain.fold_case(request.service) if isinstance(request, pb.ListInstancesRequest) else None
            if service is not None and not caller.allows("read", service, SERVICE):
                caller.deny(f"read {SERVICE} {service!r}")
                await context.abort(StatusCode.PERMISSION_DENIED, "permission denied")
            return response

        return handle

    # ---- writing

    async def register(self, request: pb.RegisterRequest) -> pb.RegisterResponse:
        self._check_ready()
        instance, checks = validation.with_instance_defaults(
            messages.instance_from_message(request.instance),
            messages.checks_from_message(request.instance.checks),
            self.registrar.shared_node,
        )
        node = None
        if request.node_address:
            view = self.copy.node(instance.node)
            metadata = view.node.metadata if view is not None else {}
            node = domain.RegistryNode(instance.node, request.node_address, metadata)
        index = await self.registrar.register(instance, checks, node=node)
        return pb.RegisterResponse(instance=messages.instance_to_message(instance, checks), index=index)

    async def deregister(self, request: pb.DeregisterRequest) -> pb.DeregisterResponse:
        self._check_ready()
        return pb.DeregisterResponse(
            index=await self.registrar.deregister(self._node_name_or_default(request.node), request.id)
        )

    async def heartbeat(self, request: pb.HeartbeatRequest) -> pb.HeartbeatResponse:
        self._check_ready()
        if len(request.beats) > limits.BEATS_MAX:
            raise interface.InvalidRequest(f"beats: {len(request.beats)} of them; at most {limits.BEATS_MAX}")
        beats: list[interface.TtlHeartbeat] = []
        errors: dict[int, interface.RegistryError] = {}
        for number, message in enumerate(request.beats):
            try:
                beats.append(messages.heartbeat_from_message(message))
            except interface.InvalidRequest as error:
                errors[number] = error
        # Each invalid beat has its own error, and the valid ones take the registrar's results in order.
        valid_results = iter(await self.registrar.handle_heartbeats(beats))
        results = [errors[number] if number in errors else next(valid_results) for number in range(len(request.beats))]
        return pb.HeartbeatResponse(results=map(_heartbeat_result, results))

    async def set_maintenance(self, request: pb.SetMaintenanceRequest) -> pb.SetMaintenanceResponse:
        """Enables or disables maintenance mode for a node or instance, by adding or removing a critical check."""
        self._check_ready()
        node = self._node_name_or_default(request.node)
        instance_id = request.instance_id
        check_id = domain.INSTANCE_MAINTENANCE_ID.format(id=instance_id) if instance_id else domain.NODE_MAINTENANCE_ID
        if request.enabled:
            definition = domain.CheckDefinition(
                check_id, MAINTENANCE_NAME, domain.CheckKind.MAINTENANCE, instance_id, notes=request.reason
            )
            state = domain.CheckState(domain.Health.CRITICAL, request.reason)
            return pb.SetMaintenanceResponse(index=await self.registrar.add_check(node, definition, state))
        if instance_id and self.copy.instance(node, instance_id) is None:
            raise interface.NotFound(f"there is no instance {instance_id!r} on node {node!r}")
        try:
            index = await self.registrar.remove_check(node, check_id)
        except interface.NotFound:
            # Maintenance mode is already off.
            index = self.copy.last_change_revision(interface.WatchTopic(interface.WatchTopicKind.NODE, node))
        return pb.SetMaintenanceResponse(index=index)

    # ---- reading

    async def list_services(self, request: pb.ListServicesRequest) -> pb.ListServicesResponse:
        topic = interface.WatchTopic(interface.WatchTopicKind.SERVICES)
        await self._wait_for_index(topic, request.block)
        response = pb.ListServicesResponse(freshness=self._freshness(topic))
        for name, tags in self.copy.services().items():
            endpoints = self.copy.endpoints(name)
            passing = sum(endpoint.health is domain.Health.PASSING for endpoint in endpoints)
            response.services.add(name=name, tags=sorted(tags), instances=len(endpoints), passing=passing)
        return response

    async def list_instances(self, request: pb.ListInstancesRequest) -> bytes:
        """Returns an encoded ListInstancesResponse."""
        validation.validate_service_name(request.service)
        topic = interface.WatchTopic(interface.WatchTopicKind.SERVICE, request.service)
        await self._wait_for_index(topic, request.block)
        body = self._encode_instances(request, topic)
        size = len(body)
        if size <= limits.LARGE_RESPONSE_BYTES or self.budget.has_capacity(size):
            return body
        del body  # A queued request holds no memory.
        async with self.budget.reserve(size):
            return self._encode_instances(request, topic)

    def _encode_instances(self, request: pb.ListInstancesRequest, topic: interface.WatchTopic) -> bytes:
        instance_filter = _build_filter(request, self._client)
        copy = self.copy
        return self._encoder.encode_list(
            instance_filter, copy.endpoints(request.service), copy.last_change_revision(topic), copy.staleness
        )

    async def list_nodes(self, request: pb.ListNodesRequest) -> pb.ListNodesResponse:
        topic = interface.WatchTopic(interface.WatchTopicKind.NODES)
        await self._wait_for_index(topic, request.block)
        return pb.ListNodesResponse(
            nodes=map(messages.node_to_message, self.copy.nodes()), freshness=self._freshness(topic)
        )

    async def watch(self, request: pb.WatchRequest, context: Context) -> AsyncIterator[bytes]:
        """Yields encoded WatchResponses: a snapshot, and then each change."""
        client: Principal | None = getattr(context, "principal", None)
        try:
            self._check_ready()
            if request.service:
                validation.validate_service_name(request.service)
            instance_filter = _build_filter(request, client)
            if self.counters.watchers >= self.watchers_max:
                await context.abort(
                    StatusCode.RESOURCE_EXHAUSTED, f"{self.watchers_max} streams of changes are open already"
                )
        except interface.RegistryError as error:
            await _abort_with_error(context, error)
        watcher = self._hub.watch(instance_filter)

        def end_if_outdated() -> None:
            if _hidden_nodes(client) != instance_filter.hidden_nodes:
                watcher.end()

        unsubscribe = self.access.subscribe(end_if_outdated) if self.access is not None else lambda: None
        self.counters.watchers += 1
        try:
            while parts := await watcher.next_responses():
                for part in parts:
                    yield part
        finally:
            self.counters.watchers -= 1
            unsubscribe()
            watcher.close()
        reason = "this process is about to stop" if self._stopped.is_set() else "the client's grants have changed"
        await context.abort(StatusCode.UNAVAILABLE, reason)

    async def status(self, request: pb.StatusRequest) -> pb.StatusResponse:
        copy = self.copy
        checks = self.checks()
        return pb.StatusResponse(
            node=self.node,
            freshness=self._freshness(interface.WatchTopic(interface.WatchTopicKind.ALL)),
            services=len(copy.services()),
            instances=copy.count(KeyKind.INSTANCE),
            nodes=copy.count(KeyKind.NODE),
            checks=copy.count(KeyKind.CHECK),
            checks_owned=checks.owned_count if checks is not None else 0,
            self_preservation=checks is not None and checks.is_suppressing_failures,
            flips_held_back=checks.suppressed_transitions if checks is not None else 0,
            processes=copy.processes(),
        )

    # ---- internals

    def _check_ready(self) -> None:
        if not self.copy.is_ready:
            raise interface.StoreUnavailable("this process has not read the registry from kv yet", definite=True)

    def _node_name_or_default(self, node: str) -> str:
        return node or self.registrar.shared_node

    def _freshness(self, topic: interface.WatchTopic) -> pb.Freshness:
        return messages.freshness_message(self.copy.last_change_revision(topic), self.copy.staleness)

    async def _wait_for_index(self, topic: interface.WatchTopic, block: pb.Block) -> None:
        """Waits until the change index of the queried data exceeds `block.index`, if the client gave one."""
        self._check_ready()
        if block.wait_ms_max > limits.WAIT_MS_MAX:
            raise interface.InvalidRequest(f"block.wait_ms_max: is {block.wait_ms_max}; at most {limits.WAIT_MS_MAX}")
        if not block.index or self.copy.last_change_revision(topic) > block.index:
            return
        if self.copy.topics.waiter_count >= self.waiting_max:
            raise _TooManyWaiters(f"{self.waiting_max} queries wait for changes already")
        within_s = (block.wait_ms_max or limits.WAIT_MS_DEFAULT) / 1000
        waits = {
            asyncio.ensure_future(self.copy.wait_for_index(topic, block.index, within_s)),
            asyncio.ensure_future(self._stopped.wait()),
        }
        try:
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for wait in waits:
                wait.cancel()
            await asyncio.gather(*waits, return_exceptions=True)


class _TooManyWaiters(interface.RegistryError):
    """Too many blocking queries are waiting in this process."""


def _hidden_nodes(client: "Principal | None") -> HiddenNodes:
    return HiddenNodes.of(None if client is None else client.policy)


def _build_filter(request: pb.ListInstancesRequest | pb.WatchRequest, client: "Principal | None") -> InstanceFilter:
    instance_filter = InstanceFilter.normalized(request.service, request.tags, passing_only=request.passing_only)
    if len(instance_filter.tags) > FILTER_TAGS_MAX:
        raise interface.InvalidRequest(f"tags: {len(instance_filter.tags)} of them; at most {FILTER_TAGS_MAX}")
    return instance_filter._replace(hidden_nodes=_hidden_nodes(client))


def _with_error_mapping(method: Unary) -> Behavior:
    async def handle(request: object, context: Any) -> object:
        try:
            response = await method(request)
        except interface.RegistryError as error:
            await _abort_with_error(context, error)
        if context.client_request is not None and isinstance(response, pb.HeartbeatResponse):
            for result in response.results:
                if result.code:
                    context.client_request.set_error(_CODE_NAMES[result.code], result.message)
        return response

    return handle


def _status_code(error: interface.RegistryError) -> StatusCode:
    return _CODES.get(type(error), StatusCode.RESOURCE_EXHAUSTED)


def _heartbeat_result(error: interface.RegistryError | None) -> pb.BeatResult:
    if error is None:
        return pb.BeatResult()
    number: int = _status_code(error).value[0]
    return pb.BeatResult(code=number, message=str(error))


async def _abort_with_error(context: Context, error: interface.RegistryError) -> NoReturn:
    await context.abort(_status_code(error), str(error))
    raise AssertionError("abort raises") from error
