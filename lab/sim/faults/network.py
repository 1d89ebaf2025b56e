"""Network faults. A cut drops traffic, which TCP retransmits, and a clog delays it."""

import asyncio
from collections.abc import Iterable
from functools import partial
from itertools import permutations
from typing import Literal

from lab.sim.faults.nemesis import Cluster, Nemesis
from runtime.sim import SimHost

SWIZZLE_GAP_S_MAX = 1.0
"""The maximum delay in seconds between clogging, or unclogging, one host and the next."""


class _PartitionNemesis(Nemesis):
    """The base class of faults that drop traffic on network links until they are healed."""

    def _cut_link(self, cluster: Cluster, source: SimHost, target: SimHost) -> None:
        net = cluster.world.net
        net.cut(source.name, target.name, both=False)
        self._undo_callbacks.append(partial(net.heal_link, source.name, target.name, both=False))

    def _partition(self, cluster: Cluster, side: Iterable[SimHost], other: Iterable[SimHost]) -> None:
        others = list(other)
        for one in side:
            for another in others:
                self._cut_link(cluster, one, another)
                self._cut_link(cluster, another, one)


def _split_randomly(hosts: Iterable[SimHost], cluster: Cluster) -> tuple[list[SimHost], list[SimHost]]:
    sides: tuple[list[SimHost], list[SimHost]] = ([], [])
    for host in hosts:
        sides[cluster.world.random.randrange(2)].append(host)
    return sides


class PartitionHalves(_PartitionNemesis):
    """Partitions the members into a majority and a minority, with clients on both sides."""

    name = "halves"

    async def _strike(self, cluster: Cluster) -> None:
        members = cluster.world.random.sample(cluster.members, len(cluster.members))
        majority = len(members) // 2 + 1
        with_majority, with_minority = _split_randomly(cluster.clients, cluster)
        self._partition(cluster, members[:majority] + with_majority, members[majority:] + with_minority)


class Isolate(_PartitionNemesis):
    """Isolates one member and one client. `open_way` "out" lets the member still send, and "in" still receive."""

    name = "isolate"

    def __init__(self, *, open_way: Literal["none", "out", "in"] = "none") -> None:
        super().__init__()
        self._open_way = open_way

    async def _choose_member(self, cluster: Cluster) -> SimHost:
        return cluster.world.random.choice(cluster.members)

    async def _strike(self, cluster: Cluster) -> None:
        member = await self._choose_member(cluster)
        # An isolated member without requests can do no harm, so a client is isolated with it.
        client = cluster.world.random.choice(cluster.clients) if cluster.clients else None
        exception = "" if self._open_way == "none" else f", except for direction {self._open_way}"
        member.record_event(f"isolated{exception}")
        inside = [member] if client is None else [member, client]
        for host in (*cluster.members, *cluster.clients):
            if host in inside:
                continue
            for inner in inside:
                open_way = self._open_way if inner is member else "none"
                if open_way != "out":
                    self._cut_link(cluster, inner, host)
                if open_way != "in":
                    self._cut_link(cluster, host, inner)


class IsolateLeader(Isolate):
    """Isolates the current leader."""

    name = "isolate-leader"

    async def _choose_member(self, cluster: Cluster) -> SimHost:
        return await cluster.leader() or await super()._choose_member(cluster)


class Bridge(_PartitionNemesis):
    """Partitions the members into two halves and one member that reaches both, like Jepsen's `bridge`."""

    name = "bridge"

    async def _strike(self, cluster: Cluster) -> None:
        members = cluster.world.random.sample(cluster.members, len(cluster.members))
        middle = len(members) // 2
        members[middle].record_event("is the bridge")
        self._partition(cluster, members[:middle], members[middle + 1 :])


class OneWayCut(_PartitionNemesis):
    """Drops traffic from one member to another, but not in the reverse direction."""

    name = "one-way-cut"

    async def _strike(self, cluster: Cluster) -> None:
        source, target = cluster.world.random.sample(cluster.members, 2)
        self._cut_link(cluster, source, target)


class RingMajority(_PartitionNemesis):
    """A network partition in which each member hears a different majority, like Jepsen's `majorities-ring`."""

    name = "ring-majority"

    async def _strike(self, cluster: Cluster) -> None:
        ring = cluster.world.random.sample(cluster.members, len(cluster.members))
        count = len(ring)
        window = count // 2 + 1
        for index, listener in enumerate(ring):
            window_start = index - window // 2  # The window is centered on the listener.
            reachable = {(window_start + step) % count for step in range(window)}
            for other in range(count):
                if other not in reachable:
                    self._cut_link(cluster, ring[other], listener)


class SwizzleClog(Nemesis):
    """Clogs some members one by one in random order, and unclogs them in another order, as FoundationDB does."""

    name = "swizzle-clog"

    def __init__(self) -> None:
        super().__init__()
        self._clogged: list[SimHost] = []

    async def _strike(self, cluster: Cluster) -> None:
        random = cluster.world.random
        for member in random.sample(cluster.members, random.randint(1, len(cluster.members))):
            self._clogged.append(member)
            member.record_event("clogged")
            self._set_clogged(cluster, member, clogged=True)
            await asyncio.sleep(random.uniform(0, SWIZZLE_GAP_S_MAX))

    async def _heal(self, cluster: Cluster) -> None:
        random = cluster.world.random
        random.shuffle(self._clogged)
        while self._clogged:
            member = self._clogged.pop()
            member.record_event("unclogged")
            self._set_clogged(cluster, member, clogged=False)
            await asyncio.sleep(random.uniform(0, SWIZZLE_GAP_S_MAX))

    def _set_clogged(self, cluster: Cluster, member: SimHost, *, clogged: bool) -> None:
        net = cluster.world.net
        for other in (*cluster.members, *cluster.clients):
            if other is member:
                continue
            if clogged:
                net.clog(member.name, other.name, both=True)
            elif other not in self._clogged:  # A link between two clogged members waits until both are unclogged.
                net.unclog(member.name, other.name, both=True)


class SlowNetwork(Nemesis):
    """Increases the latency of one member's links in both directions."""

    name = "slow-network"

    def __init__(self, *, factor: float = 50.0) -> None:
        super().__init__()
        self._factor = factor

    async def _strike(self, cluster: Cluster) -> None:
        member = cluster.world.random.choice(cluster.members)
        net = cluster.world.net
        for other in cluster.members:
            if other is not member:
                for source, target in permutations((member.name, other.name)):
                    net.set_latency_factor(source, target, self._factor)
                    self._undo_callbacks.append(partial(net.set_latency_factor, source, target, 1.0))


class BreakConnections(Nemesis):
    """Resets the connections between a member and another host. With `half_open`, only the other host sees the reset.
    No healing is needed, because hosts reconnect on demand.
    """

    name = "break-connections"

    def __init__(self, *, half_open: bool = False) -> None:
        super().__init__()
        self._half_open = half_open

    async def _strike(self, cluster: Cluster) -> None:
        random = cluster.world.random
        net = cluster.world.net
        member = random.choice(cluster.members)
        other = random.choice([host for host in (*cluster.members, *cluster.clients) if host is not member])
        if self._half_open:
            net.make_half_open(member.name, other.name)
        else:
            net.reset_connections(member.name, other.name)
