"""The registry names that Orrery's services share with applications (`ServiceSpec.shares_name`).

A default upstream always has Orrery's processes as its servers. Any other upstream has the application's instances, and
Orrery's processes only if they alone use the name. No upstream has both, so an application gets no internal token.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from msgspec.structs import asdict, replace

from cluster.deployment.catalog import SHARED_NAMES
from cluster.discovery.registry import InstanceFilter
from cluster.pb.orrery.registry.v1.registry_pb2 import Instance
from cluster.presence.identity import is_orrery_process
from services.gateway.routing.route import RouteFile, UpstreamSpec


class _ApplicationSpec(UpstreamSpec, frozen=True):
    """The upstream of an application that has the name of one of Orrery's services."""

    @property
    def cluster_service(self) -> str:
        return ""


@dataclass(frozen=True, slots=True)
class SharedNames:
    """The users of the shared names in the registry."""

    services: frozenset[str] = frozenset()
    """The names that Orrery's processes use. A member that is down stays registered."""
    applications: frozenset[str] = frozenset()
    """The names that applications use."""

    @staticmethod
    def from_instances(instances: Iterable[Instance]) -> "SharedNames":
        services: set[str] = set()
        applications: set[str] = set()
        for instance in instances:
            names = services if _is_process(instance) else applications
            names.add(instance.service.lower())
        return SharedNames(frozenset(services), frozenset(applications))

    def is_absent(self, spec: UpstreamSpec) -> bool:
        """Returns whether a default upstream has a shared name, and the cluster lacks its service."""
        return spec.service in SHARED_NAMES - self.services

    def assign_upstreams(self, file: RouteFile) -> RouteFile:
        """Returns the routes of a file or of tags, with each upstream that belongs to an application marked as such."""
        application_names = SHARED_NAMES - (self.services - self.applications)
        upstreams = dict(file.upstreams)
        for name, spec in file.upstreams.items():
            if spec.service in application_names:
                upstreams[name] = _ApplicationSpec(**asdict(spec))
        return replace(file, upstreams=upstreams)


def instance_filter(spec: UpstreamSpec) -> InstanceFilter | None:
    """Returns the filter that selects an upstream's servers, or None if all instances of its service are servers."""
    if spec.service.lower() not in SHARED_NAMES:
        return None
    if spec.cluster_service:
        return _is_process
    return lambda instance: not _is_process(instance)


def _is_process(instance: Instance) -> bool:
    return is_orrery_process(instance.id, instance.node, instance.metadata)
