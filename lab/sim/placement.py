"""Faults and checks for any service whose replicas move between its members."""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any
from unittest.mock import patch

from cluster.placement import controller, local_replicas
from cluster.raft.core.types import Configuration, RecoveryStage, Role
from cluster.replica.host import STATE_DELETED, TOMBSTONE_WRITTEN
from cluster.replica.replica import Replica
from cluster.service.placed import PlacedService
from lab.sim.cluster import Settings, SimCluster
from lab.sim.faults.processes import CrashAtFailpoint
from lab.sim.faults.schedule import FaultFactories
from lab.sim.membership_changes import MembershipOperator
from lab.sim.scenario_config import GuaranteeViolation
from runtime.sim import SimHost

ZONES = ("a", "b", "c")
NODES_MAX = 6
NODE_DEAD_S = 2.0
POLL_S = 0.25
SETTLE_S_MAX = 120.0
MOVE_FAULTS: FaultFactories = tuple(partial(CrashAtFailpoint, name) for name in (TOMBSTONE_WRITTEN, STATE_DELETED))


@contextmanager
def fast_moves() -> Iterator[None]:
    """Shortens the intervals of the allocator, so that a run of a few seconds has many moves."""
    with ExitStack() as stack:
        stack.enter_context(patch.multiple(controller, POLL_INTERVAL_S=0.3, STALLED_S=1.5))
        stack.enter_context(patch.multiple(local_replicas, CHECK_INTERVAL_S=0.5, DRAIN_S=2.0))
        yield


def zone_of(node: str) -> str:
    """Returns the zone of a node, by its number."""
    _, _, number = node.rpartition("-")
    return ZONES[int(number) % len(ZONES)]


def placement_settings(service: str) -> Settings:
    """Returns the settings of each node: two nodes per zone, whose replicas are soon rebuilt if they stop."""
    names = (f"{service}-{number}" for number in range(1, NODES_MAX + 1))
    return {name: {f"{service}.zone": zone_of(name), f"{service}.node_dead_s": NODE_DEAD_S} for name in names}


class MoveSchedule:
    """Makes the replicas of a simulated service move, and checks where they are."""

    def __init__(self, cluster: SimCluster, service: str) -> None:
        self.deleted_replicas = 0
        self._cluster = cluster
        self._service = service
        self._operator = MembershipOperator(cluster, service)

    def _running(self) -> dict[SimHost, PlacedService[Any]]:
        cluster = self._cluster
        hosts = (host for host in cluster.hosts_of_service(self._service) if host.process is not None)
        return {host: cluster.services[host.name] for host in hosts if host.name in cluster.services}

    def watch(self, service: PlacedService[Any]) -> None:
        """Checks each replica that a process deletes. Call it from `SimCluster.on_open`."""
        service.host.on_replica_removed.append(self._on_replica_deleted)

    def _on_replica_deleted(self, replica: Replica[Any]) -> None:
        self.deleted_replicas += 1
        group = replica.group.group_id
        running = self._running().values()
        replicas = [service.host.replicas[group] for service in running if group in service.host.replicas]
        replicas.append(replica)
        # A leader that a majority follows has the current configuration.
        leaders = [
            other for other in replicas if other.group.core.role is Role.LEADER and _is_followed(other, replicas)
        ]
        has_data = replica.recovery_stage is RecoveryStage.SETTLED
        is_voter = any(replica.member_id in leader.configuration.voters for leader in leaders)
        if has_data and is_voter:
            self._cluster.broken.append(f"a voter has deleted its replica of group {group}")

    async def grow(self) -> None:
        """Adds members until there are NODES_MAX."""
        member_count = len(self._cluster.hosts_of_service(self._service))
        for number in range(member_count + 1, NODES_MAX + 1):
            name = f"{self._service}-{number}"
            member_id = await self._operator.add(name)
            self._cluster.add_member(name, member_id)

    async def shrink(self) -> None:
        """Removes one member of each zone."""
        for zone in ZONES:
            hosts = self._cluster.hosts_of_service(self._service)
            name = self._cluster.world.random.choice([host.name for host in hosts if zone_of(host.name) == zone])
            await self._operator.remove(name)
            self._cluster.remove_member(name)

    async def drain_at_random(self, for_s: float) -> None:
        """Starts and abandons removals, so that replicas leave nodes and return to them."""
        world = self._cluster.world
        until_s = world.virtual_s + for_s
        while world.virtual_s < until_s:
            if running := self._running():
                host = world.random.choice(list(running))
                host.spawn(_drain(running[host]), name="drain")
            await asyncio.sleep(world.random.uniform(0.5, 2.5))

    async def lose_disk(self, after_s: float) -> None:
        """Wipes the disk of a member, at a time when no voter is recovering. Two such members could lose a shard."""
        await asyncio.sleep(after_s)
        hosts = self._cluster.hosts_of_service(self._service)
        while self._count_recovered_members() < len(hosts):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        host = self._cluster.world.random.choice(hosts)
        host.kill()
        host.wipe()
        self._cluster.boot(host)

    def _count_recovered_members(self) -> int:
        return sum(1 for service in self._running().values() if not _has_recovering_voter(service))

    async def lose_zone(self, after_s: float, for_s: float) -> None:
        """Cuts the power of one zone for a time."""
        await asyncio.sleep(after_s)
        zone = self._cluster.world.random.choice(ZONES)
        hosts = [host for host in self._cluster.hosts_of_service(self._service) if zone_of(host.name) == zone]
        for host in hosts:
            host.crash()
        await asyncio.sleep(for_s)
        for host in hosts:
            if host.process is None and host.name in self._cluster.nodes:
                self._cluster.boot(host)

    async def settle(self) -> None:
        """Waits until each shard has exactly one replica in each zone. Raises GuaranteeViolation."""
        deadline_s = self._cluster.world.virtual_s + SETTLE_S_MAX
        while problem := self._find_problem():
            if self._cluster.world.virtual_s > deadline_s:
                raise GuaranteeViolation(f"the placement does not settle: {problem}")
            await asyncio.sleep(POLL_S)

    def _find_problem(self) -> str:
        running = self._running()
        if len(running) < len(self._cluster.hosts_of_service(self._service)):
            return "a member is down"
        table, *other_tables = [service.table_view.table for service in running.values()]
        if not table.replicas or any(other != table for other in other_tables):
            return "the members have no placement table, or different ones"
        replicas: dict[int, list[tuple[str, Replica[Any]]]] = {group: [] for group in table.shards}
        for host, service in running.items():
            if failed := [check.detail for check in service.checks() if not check.ok]:
                return f"{host.name} is not ready: {failed}"
            for state in service.local_replicas.states:
                for shard in state.shards:
                    replicas.setdefault(shard.group, []).append((host.name, shard.replica))
        for group, group_replicas in replicas.items():
            placement = table.shards.get(group)
            names = [name for name, _ in group_replicas]
            has_one_per_zone = sorted(map(zone_of, names)) == list(ZONES)
            if placement is None or placement.is_moving or not has_one_per_zone:
                return f"group {group} is on {names}, and its placement is {placement}"
            expected = Configuration(frozenset(placement.voters))
            if any(replica.configuration != expected for _, replica in group_replicas):
                return f"the Raft configuration of group {group} differs from its placement"
        return ""


def _is_followed(leader: Replica[Any], replicas: list[Replica[Any]]) -> bool:
    """Returns whether a majority of the voters is in the leader's term, and no configuration change is pending."""
    voters = leader.configuration.voters
    term = leader.status.term
    followers = [replica for replica in replicas if replica.member_id in voters and replica.status.term == term]
    return 2 * len(followers) > len(voters) and not leader.group.core.has_pending_configuration


def _has_recovering_voter(service: PlacedService[Any]) -> bool:
    in_transit = service.local_replicas.groups_in_transit()
    replicas = service.host.replicas
    is_recovering = any(replica.recovery_status for group, replica in replicas.items() if group not in in_transit)
    return is_recovering or service.has_unopened_groups() or bool(service.local_replicas.unopened_groups())


async def _drain(service: PlacedService[Any]) -> None:
    service.local_replicas.drain(service.identity.member.id)
