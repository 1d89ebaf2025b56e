"""Keeps a process in the membership and the registry for its lifetime.

The registry is discovered through the membership, so it need not be configured and may start later. A process that
finds neither still serves, and keeps trying. Decision: docs/decisions/0019-self-registration.md.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence

from prometheus_client import CollectorRegistry

from cluster.clients.registry import InstanceCondition, Registration, RegistrationTiming, RegistryClient, RegistryError
from cluster.jobs import spawn_job
from cluster.membership.config import MembershipSection, membership_keys, membership_options
from cluster.membership.driver import Membership, MemberView
from cluster.pb.orrery.registry.v1.registry_pb2 import ListInstancesRequest
from cluster.presence.config import RegistrationSection
from cluster.presence.identity import ProcessIdentity, is_orrery_process
from cluster.telemetry import Check
from cluster.telemetry.samples import COUNTER, GAUGE, Sample, ScrapeTimeCollector
from cluster.version import INCOMPATIBLE_VERSIONS, describe_incompatible_node
from net.http.address import check_address
from runtime import Clock, Net, Randomness
from runtime.process import FatalError
from runtime.tasks import TaskScope

REGISTRY = "registry"
"""The service name of the registry, which is also the key of its address in a member's endpoints."""
LEAVE_S_MAX = 2.0
"""Timeout for announcing a shutdown to the other members. Client calls drain in the meantime."""
DEREGISTER_S_MAX = 1.0
"""Timeout in seconds for notifying the registry of a shutdown, before the other members are told."""
DEREGISTER_AFTER_S = 86_400.0
"""Seconds that the registry keeps a crashed stateless process. A Raft member stays until it is removed."""
DISCOVERY_S = 0.5
STARTUP_DISCOVERY_S = 3.0
STARTUP_S = 20.0
"""Seconds for which gossip may still announce an unknown service: normally, and in a process's first STARTUP_S."""
DISCOVERY_POLL_S = 0.05
_HEALTHY = InstanceCondition(ok=True)
_log = logging.getLogger(__name__)


def registry_addresses(members: Iterable[MemberView]) -> list[str]:
    """Returns the `host:port` addresses of the registry processes among `members`."""
    return endpoint_addresses(members, REGISTRY, REGISTRY)


def endpoint_addresses(members: Iterable[MemberView], service: str, endpoint: str) -> list[str]:
    """Returns the `host:port` addresses of one endpoint of a service's processes among `members`.

    Member metadata is external input and some strings make a resolver fail, so malformed addresses are skipped.
    """
    addresses: list[str] = []
    for view in members:
        if view.metadata.service == service:
            with contextlib.suppress(ValueError):
                addresses.append(check_address(view.metadata.endpoints.get(endpoint, "")))
    return addresses


class Presence:
    """Keeps this process in the gossip membership and the service registry, from `start` on."""

    def __init__(
        self,
        who: ProcessIdentity,
        membership: MembershipSection,
        registration: RegistrationSection,
        checks: Callable[[], Sequence[Check]],
        *,
        net: Net,
        clock: Clock,
        random: Randomness,
        registry: CollectorRegistry,
        registry_net: Net | None = None,
    ) -> None:
        """Creates the process's membership and registration, which reports the readiness `checks` to the registry, over
        `registry_net` if given. Raises ValueError for an invalid configuration section.
        """
        membership_keys(membership)
        self._options = membership_options(membership, who.node)
        self._settings = registration
        self._identity = who
        self._checks = checks
        self._net = net
        self._registry_net = registry_net or net
        self._clock = clock
        self._random = random
        self._registry = registry
        self._membership: Membership | None = None
        self._registration: Registration | None = None
        self._started_s = 0.0
        self._registering: asyncio.Task[None] | None = None
        self._addresses: dict[tuple[str, str], tuple[int, list[str]]] = {}
        """The result of `member_addresses` by its arguments, with the digest of the member list that it is from."""

    @property
    def membership(self) -> Membership | None:
        """The gossip membership of this process; None before `start`, or if membership is disabled."""
        return self._membership

    @property
    def registration(self) -> Registration | None:
        """This process's registration in the service registry; None before `start`, or if there is none."""
        return self._registration

    @property
    def is_registered(self) -> bool:
        """Whether this process is registered in the registry, or registration is disabled."""
        return not self._settings.enabled or (self._registration is not None and self._registration.is_registered)

    def registry_addresses(self) -> list[str]:
        """Returns the `host:port` of all known registry processes, from the configuration and the membership."""
        return [*self._settings.endpoints, *self.member_addresses(REGISTRY, REGISTRY)]

    def member_addresses(self, service: str, endpoint: str) -> list[str]:
        """Returns the `host:port` of one endpoint of a service's processes in the membership."""
        if self._membership is None:
            return []
        digest = self._membership.core.digest
        cached_digest, addresses = self._addresses.get((service, endpoint), (None, ()))
        if cached_digest != digest:
            addresses = endpoint_addresses(self._membership.members(), service, endpoint)
            self._addresses[service, endpoint] = digest, addresses
        return list(addresses)

    async def wait_for_service(self, service: str, endpoint: str) -> bool:
        """Returns whether a service has a live member, after a short wait if it may be joining."""
        loop = asyncio.get_running_loop()
        is_starting = loop.time() < self._started_s + STARTUP_S
        timeout_s = STARTUP_DISCOVERY_S if is_starting else DISCOVERY_S
        until_s = loop.time() + timeout_s
        while not self.member_addresses(service, endpoint):
            if self._membership is None or loop.time() >= until_s:
                return False
            await asyncio.sleep(DISCOVERY_POLL_S)
        return True

    async def is_service_absent(self, service: str) -> bool:
        """Returns whether a replicated service is known not to be part of the cluster, as opposed to unreachable.

        The membership forgets failed members after a day, and when all processes restart. The registry keeps them until
        they are removed, so the result is false if the cluster has a registry that does not respond.
        """
        membership = self._membership
        if membership is not None and (not membership.has_joined or membership.knows_service(service)):
            return False
        if not self.registry_addresses():
            return membership is None or not membership.knows_service(REGISTRY)
        client = RegistryClient(self.registry_addresses, net=self._registry_net, random=self._random)
        try:
            response = await client.list_instances(ListInstancesRequest(service=service))
        except RegistryError:
            return False
        finally:
            await client.close()
        instances = (endpoint.instance for endpoint in response.endpoints)
        return not any(is_orrery_process(instance.id, instance.node, instance.metadata) for instance in instances)

    def admin_addresses(self) -> dict[str, str]:
        """Returns the `host:port` of the admin port of this process and of the live members, by their names."""
        return {node: address for _, node, address in self.admin_endpoints()}

    def admin_endpoints(self) -> list[tuple[str, str, str]]:
        """Returns the service, the name and the admin port's `host:port` of this process, and then of each member."""
        members = () if self._membership is None else self._membership.members()
        endpoints = [(self._identity.service, self._identity.node, self._identity.endpoints["admin"])]
        for view in members:
            service = view.metadata.service
            for address in endpoint_addresses([view], service, "admin"):
                name = view.metadata.labels.get("node", address)
                endpoints.append((service, name, address))
        return endpoints

    def info_sections(self) -> Mapping[str, object]:
        parts: dict[str, object] = {}
        if self._membership is not None:
            parts["membership"] = self._membership.info()
        if self._registration is not None:
            parts["registration"] = self._registration.info()
        return parts

    async def start(self) -> None:
        """Starts joining the membership in the background. Raises OSError if the port is in use."""
        self._started_s = asyncio.get_running_loop().time()
        if self._options is not None:
            self._membership = await Membership.start(
                self._net, self._clock, self._random, self._options, self._identity.to_member_metadata()
            )
            self._membership.register_metrics(self._registry)
        if self._settings.enabled and (self._membership is not None or self._settings.endpoints):
            client = RegistryClient(self.registry_addresses, net=self._registry_net, random=self._random)
            self._registration = registration = Registration(
                client,
                self._identity.to_registry_instance(self._settings.tags),
                lambda: _to_condition(self._checks()),
                self._random,
                RegistrationTiming(
                    ttl_s=self._settings.ttl_ms / 1000,
                    forget_s=None if self._identity.peer_address else DEREGISTER_AFTER_S,
                ),
                polls_condition=False,
            )
            help_text = "Successful registrations. More than one means that the registry lost this instance."
            ScrapeTimeCollector(
                self._registry,
                "orrery_registration_",
                None,
                Sample(GAUGE, "registered", "Whether this process is registered.", lambda: registration.is_registered),
                Sample(COUNTER, "registrations", help_text, lambda: registration.registrations),
                Sample(COUNTER, "failures", "Calls to the registry that failed.", lambda: registration.failures),
            )

    async def run(self) -> None:
        """Runs until cancelled. Raises NameTaken, in an exception group, if an older live process has the same name.

        Duplicate names are a configuration error. The older process is already known to the cluster and keeps running.
        If the newer one continued without membership, its failure would go undetected.
        """
        async with TaskScope("presence") as scope:
            if self._registration is not None:
                self._registering = spawn_job(scope, "registration", self._registration.run)
            if self._membership is not None:
                scope.spawn(_reject_old_members(self._membership), name="version check")
                raise await self._membership.wait_name_taken()

    def update_readiness(self, checks: Sequence[Check]) -> None:
        """Reports a change of the readiness checks to the registry before the next heartbeat. Call it periodically."""
        if self._registration is not None:
            self._registration.update_condition(_to_condition(checks))

    async def leave(self, *, remains_member: bool = False) -> None:
        """Announces that the process stops. Takes 3 seconds at most.

        With `remains_member` its instance becomes critical and stays registered, so that monitoring and backups notice
        that it is missing.
        """
        if self._registering is not None:
            # A heartbeat after the deregistration would register the instance again.
            self._registering.cancel()
            await asyncio.wait((self._registering,))
        if self._registration is not None and remains_member:
            await self._registration.report_stopped(DEREGISTER_S_MAX)
        elif self._registration is not None:
            await self._registration.deregister(DEREGISTER_S_MAX)
        if self._membership is not None:
            is_announced = await self._membership.leave(LEAVE_S_MAX)
            if not is_announced:
                _log.debug("timed out announcing the shutdown to the other members")

    async def stop(self) -> None:
        """Stops the registration and the membership, even if `start` failed."""
        if self._registration is not None:
            await self._registration.close()
        if self._membership is not None:
            await self._membership.stop()


async def _reject_old_members(membership: Membership) -> None:
    """Raises FatalError if the cluster that this process joins has a node of an incompatible version.

    A node that joins later is not checked, because one forgotten container would then stop the whole cluster.
    """
    async with membership.watch() as changes:
        async for _ in changes:
            if membership.has_joined:
                break
    for view in membership.members():
        is_orrery_node = "admin" in view.metadata.endpoints and "node" in view.metadata.labels
        if is_orrery_node and view.metadata.labels.get("version") in INCOMPATIBLE_VERSIONS:
            raise FatalError(describe_incompatible_node(view.name))


def _to_condition(checks: Sequence[Check]) -> InstanceCondition:
    failures = [f"{check.name}: {check.detail or 'no'}" for check in checks if not check.ok]
    return InstanceCondition(False, "; ".join(failures)) if failures else _HEALTHY
