"""Runs the processes of any services in a simulated world, each on its own host.

Only the `runtime` interfaces are replaced. The services use their production wiring, the traffic is real gRPC, and the
configuration is the one that `orrery up` would write.
"""

import asyncio
import errno
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import grpc.aio
import msgspec

from cluster.deployment.catalog import config_class, service_class
from cluster.deployment.topology import Node, build_node_config
from cluster.membership.config import MembershipSection
from cluster.membership.internal_net import wrap_with_cluster_auth
from cluster.raft.core.errors import RaftInvariantViolation
from cluster.raft.driver.errors import ReplicaCorrupted
from cluster.service import ServiceConfig, serve
from lab.sim.faults.schedule import heal_all
from lab.sim.scenario_config import InvariantViolation
from net.rpc.factories import create_channel
from runtime import Runtime, SyncFailed
from runtime.process import StopSignal
from runtime.sim import SimHost, World

RESTART_DELAY_S = 0.5
INVARIANT_FAILURES_MAX = 3
"""Maximum restarts of a process that exits because of a broken invariant."""

CLUSTER = "simulated"
MEMBERSHIP = MembershipSection(keys=("b3JyZXJ5IHNpbXVsYXRlZA==",))
"""The [membership] section of simulated processes: a shared authentication key, with gossip disabled."""

Settings = Mapping[str, Mapping[str, object]]
"""Configuration overrides by service or node name, then by dotted key."""


class SimCluster:
    """A simulated cluster, which boots its processes and restarts them as an init system would."""

    def __init__(
        self, world: World, services: Mapping[str, int], clients: Sequence[str] = (), settings: Settings | None = None
    ) -> None:
        """Creates a cluster. `services` maps each service to its process count; `clients` names client-only hosts."""
        self.world = world
        self.nodes: dict[str, Node] = {}
        for service, count in services.items():
            for number in range(1, count + 1):
                name = f"{service}-{number}"
                self.nodes[name] = Node.for_dedicated_host(name, service)
        self.members = [world.host(name) for name in self.nodes]
        self.clients = [world.host(name) for name in clients]
        self.services: dict[str, Any] = {}
        """Each node's current service object once it has opened, for checks that need internal state."""
        self.corrupted: dict[SimHost, str] = {}
        """The error of each process whose latest incarnation failed to start on a corrupt disk."""
        self.broken: list[str] = []
        """The errors of processes that exited on a broken invariant. They are restarted so that the checkers see the
        effect on clients, but the run always fails.
        """
        self._removed_nodes: list[Node] = []
        """The removed initial members, which the other members' configurations still list."""
        self._settings = settings or {}
        self._exited_incarnation: dict[SimHost, int] = {}
        """The incarnation (start number) of each host's process that last exited on its own and may be restarted."""

    def hosts_of_service(self, service: str) -> list[SimHost]:
        return [self.world.host(name) for name, node in self.nodes.items() if node.service.name == service]

    def address(self, name: str, port: str = "client") -> str:
        return self.nodes[name].address(port)

    def channel(self, runtime: Runtime, name: str, port: str = "client") -> grpc.aio.Channel:
        """Returns a channel to a process. For an internal port, it authenticates as a cluster member."""
        is_inner = self.nodes[name].service.ports[port].is_inner
        net = wrap_with_cluster_auth(MEMBERSHIP, runtime.net, runtime.random) if is_inner else runtime.net
        return create_channel(self.address(name, port), net=net, random=runtime.random)

    async def leader(self) -> SimHost | None:
        """Returns the leader's host, or None if there is no leader. The base implementation always returns None."""
        return None

    def verify_invariants(self) -> None:
        """Raises InvariantViolation if a process has ended because one of its invariants failed."""
        if self.broken:
            raise InvariantViolation("invariants", "; ".join(self.broken))

    def on_open(self, service: Any) -> None:
        """Lets a subclass instrument a service before its tasks start. Does nothing by default."""

    def add_member(self, name: str, member_id: str) -> None:
        """Boots an additional process that was added as member `member_id`. Its name determines the service."""
        service = name.rpartition("-")[0]
        self.nodes[name] = replace(Node.for_dedicated_host(name, service), member_id=member_id)
        self.members.append(self.world.host(name))
        self.boot(self.members[-1])

    def remove_member(self, name: str) -> None:
        """Permanently stops a process that was removed from its service's membership."""
        node = self.nodes.pop(name)
        self.services.pop(name, None)
        if not node.member_id:
            self._removed_nodes.append(replace(node, has_left=True))
        host = self.world.host(name)
        self.members.remove(host)
        host.kill()

    def boot_all(self) -> None:
        for member in self.members:
            if member.process is None:
                self.boot(member)

    def heal(self) -> None:
        """Clears every fault, and boots the processes that are down."""
        heal_all(self)

    def boot(self, member: SimHost) -> None:
        """Starts one process, and restarts it after a recoverable exit."""
        self.corrupted.pop(member, None)
        node = self.nodes[member.name]
        services = self.services
        on_open = self.on_open
        services.pop(node.name, None)

        class TrackedService(service_class(node.service)):  # type: ignore[misc]  # a class that is known when it runs
            async def open(self) -> None:
                self.process.jobs.fail_fast = True
                await super().open()
                services[node.name] = self
                on_open(self)

        async def main(runtime: Runtime) -> None:
            try:
                await serve(TrackedService, runtime, self._build_config(node), StopSignal())
            except* SyncFailed:
                # Exiting is correct, because the state of all writes since the last successful sync is unknown.
                self._record_exit(member, "by a failed sync")
            except* ReplicaCorrupted as errors:
                self.corrupted[member] = str(errors.exceptions[0])
                member.record_event("does not start: its log is corrupt")
            except* (RaftInvariantViolation, AssertionError) as invariant_failures:
                self.broken.append(f"{member.name}: {invariant_failures.exceptions[0]!r}")
                self._record_exit(member, f"by {self.broken[-1]}")
            except* OSError as failures:
                _, other_failures = failures.split(_is_disk_full)
                if other_failures is not None:
                    raise
                self._record_exit(member, "by a full disk")

        ended = member.boot(main)
        ended.add_done_callback(lambda _: self._schedule_restart(member))

    def _build_config(self, node: Node) -> ServiceConfig:
        document = build_node_config(
            node,
            [*self.nodes.values(), *self._removed_nodes],
            cluster=CLUSTER,
            data_dir="the simulated disk",
            keys_file="",
        )
        document["membership"] = msgspec.to_builtins(MEMBERSHIP)
        config = msgspec.convert(document, config_class(node.service))
        # Gossip and registration are off unless a scenario enables them, because they would dominate the run.
        changes: dict[str, object] = {"registration.enabled": False}
        for name in (node.service.name, node.name):
            changes.update(self._settings.get(name, {}))
        for path, value in changes.items():
            name, _, key = path.partition(".")
            # Skip validation: a scenario may need values that operators cannot set, such as a 4 KiB log.
            section = msgspec.structs.replace(getattr(config, name), **{key: value})
            config = msgspec.structs.replace(config, **{name: section})
        return config

    def _record_exit(self, member: SimHost, how: str) -> None:
        member.record_event(f"ended {how}")
        self._exited_incarnation[member] = member.boots

    def _schedule_restart(self, member: SimHost) -> None:
        if self._exited_incarnation.get(member) == member.boots:
            asyncio.get_running_loop().call_later(RESTART_DELAY_S, self._restart, member, member.boots)

    def _restart(self, member: SimHost, incarnation: int) -> None:
        invariant_failures = sum(text.startswith(f"{member.name}: ") for text in self.broken)
        may_run = member.name in self.nodes and member.powered and invariant_failures <= INVARIANT_FAILURES_MAX
        if may_run and member.process is None and member.boots == incarnation:
            self.boot(member)


def _is_disk_full(error: BaseException) -> bool:
    return isinstance(error, OSError) and error.errno == errno.ENOSPC
