"""`/v1/health/`: instances with their checks, and checks."""

from collections.abc import Iterator, Sequence

from net.http import Response
from services.registry.api.consul.fields import Json
from services.registry.api.consul.filters import FilterableItemType
from services.registry.api.consul.json_objects import endpoint_to_json, has_tags, matches_metadata, render_health_check
from services.registry.api.consul.query import ConsulQuery
from services.registry.api.consul.reads import ReadResponder
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Health
from services.registry.interface import HealthCheck, WatchTopic, WatchTopicKind

_ANY = "any"


class HealthHandler:
    """Serves `/v1/health/`."""

    def __init__(self, reading: ReadResponder) -> None:
        self._reading = reading
        self._catalogue = reading.catalogue

    async def list_service_health(self, name: str, query: ConsulQuery) -> Response:
        """`/v1/health/service/:service`: the instances of a service, their nodes and checks."""
        tags = query.get_all("tag")
        metadata = query.node_metadata
        passing = query.get_bool("passing")

        def build_items() -> Iterator[dict[str, Json]]:
            for endpoint in self._catalogue.endpoints(name):
                has_metadata = matches_metadata(endpoint.node.metadata, metadata)
                is_wanted = has_metadata and has_tags(endpoint.instance.tags, tags)
                if is_wanted and (not passing or endpoint.health is Health.PASSING):
                    yield endpoint_to_json(endpoint, self._reading.datacenter)

        key = ("health", tags, metadata, passing)
        return await self._reading.respond_with_list(
            query, WatchTopic(WatchTopicKind.SERVICE, name), key, FilterableItemType.ENDPOINT, build_items
        )

    async def list_service_checks(self, name: str, query: ConsulQuery) -> Response:
        """Handles `/v1/health/checks/:service`, which returns the checks of its instances, without node checks."""
        metadata = query.node_metadata

        def build_items() -> Iterator[dict[str, Json]]:
            for endpoint in self._catalogue.endpoints(name):
                if matches_metadata(endpoint.node.metadata, metadata):
                    yield from (
                        render_health_check(check, endpoint.instance.tags) for check in endpoint.checks if check.service
                    )

        topic = WatchTopic(WatchTopicKind.SERVICE, name)
        return await self._reading.respond_with_list(
            query, topic, ("checks", metadata), FilterableItemType.CHECK, build_items
        )

    async def list_node_checks(self, name: str, query: ConsulQuery) -> Response:
        """Handles `/v1/health/node/:node`, which returns all health checks on a node."""
        topic = WatchTopic(WatchTopicKind.NODE, name)
        return await self._reading.respond_with_list(
            query, topic, "checks", FilterableItemType.CHECK, lambda: node_checks_json(self._catalogue, name)
        )

    async def list_checks_in_state(self, name: str, query: ConsulQuery) -> Response:
        """`/v1/health/state/:state`: all checks in a state, or all with `any`."""
        metadata = query.node_metadata

        def build_items() -> Iterator[dict[str, Json]]:
            for check in self._catalogue.checks():
                if name not in (_ANY, check.state.health.value):
                    continue
                if not metadata or self._node_has_metadata(check.node, metadata):
                    yield render_health_check(check, self._service_tags(check))

        # With a node metadata filter, a change to a node can change the response.
        topic = WatchTopic(WatchTopicKind.ALL) if metadata else WatchTopic(WatchTopicKind.CHECKS)
        return await self._reading.respond_with_list(
            query, topic, ("state", name, metadata), FilterableItemType.CHECK, build_items
        )

    def _service_tags(self, check: HealthCheck) -> Sequence[str]:
        if not check.service:
            return ()
        endpoint = self._catalogue.instance(check.node, check.definition.instance_id)
        return endpoint.instance.tags if endpoint is not None else ()

    def _node_has_metadata(self, node: str, metadata: Sequence[tuple[str, str]]) -> bool:
        view = self._catalogue.node(node)
        return view is not None and matches_metadata(view.node.metadata, metadata)


def node_checks_json(catalogue: MemoryCatalogue, node: str) -> Iterator[dict[str, Json]]:
    """Yields the health checks of a node and of its service instances as Consul JSON objects."""
    view = catalogue.node(node)
    if view is None:
        return
    for check in view.checks:
        yield render_health_check(check, ())
    for instance in view.instances:
        endpoint = catalogue.instance(node, instance.id)
        if endpoint is not None:
            yield from (render_health_check(check, instance.tags) for check in endpoint.checks if check.service)
