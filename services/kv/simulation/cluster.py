"""A simulated cluster: members of the real kv service, and client hosts."""

import random
from dataclasses import dataclass, replace
from typing import Literal, TypeAlias

import grpc.aio

from lab.sim.cluster import SimCluster
from lab.sim.scenario_config import liveness_deadline, poll_until
from net.rpc.factories import create_channel
from runtime import Runtime
from runtime.sim import SimHost, World
from services.kv.simulation.observer import CLIENT_PORT, ClusterMonitor

EngineName: TypeAlias = Literal["memory", "lsm", "btree", "auto"]
CLIENTS = ("client-1", "client-2", "client-3")
CALL_TIMEOUT_S = 3.0


@dataclass(frozen=True, slots=True)
class ClusterShape:
    """The size and settings of a simulated kv cluster. Small limits make rare events occur within seconds."""

    members: int = 3
    newcomers: int = 0
    """The number of members that may join the cluster besides the initial ones."""
    tick_ms: int = 100
    election_ms: int = 1000
    snapshot_log_bytes: int = 64 << 20
    snapshot_trailing_entries: int = 5000
    engines: tuple[EngineName, ...] = ("memory",)
    """The storage engines, assigned to the members round-robin."""

    @property
    def settings(self) -> dict[str, object]:
        keys = ("tick_ms", "election_ms", "snapshot_log_bytes", "snapshot_trailing_entries")
        return {f"kv.{key}": getattr(self, key) for key in keys}

    @property
    def settings_by_member(self) -> dict[str, dict[str, object]]:
        engines = (self.engines[number % len(self.engines)] for number in range(self.members))
        return {f"kv-{number}": {"kv.engine": engine} for number, engine in enumerate(engines, 1)}

    @staticmethod
    def choose_random(source: random.Random, members: int = 3, *, engines: bool = False) -> "ClusterShape":
        """Returns random cluster settings. With `engines`, each member's storage engine is also chosen at random."""
        shape = ClusterShape(
            members,
            snapshot_log_bytes=source.choice((4 << 10, 32 << 10, 64 << 20)),
            snapshot_trailing_entries=source.choice((0, 20, 5000)),
        )
        if engines:
            names: tuple[EngineName, ...] = ("lsm", "btree", "auto")
            # One of each engine is a differential test: the hash comparison detects members that diverge.
            drawn = names if source.random() < 0.5 else tuple(source.choice(names) for _ in range(members))
            shape = replace(shape, engines=drawn)
        return shape


class KvCluster(SimCluster):
    """A simulated kv cluster and its client hosts."""

    def __init__(self, world: World, shape: ClusterShape | None = None, *, patience_s: float = 120.0) -> None:
        self.shape = shape = shape or ClusterShape()
        super().__init__(world, {"kv": shape.members}, CLIENTS, {"kv": shape.settings, **shape.settings_by_member})
        self.patience_s = patience_s
        """The seconds that the cluster has to recover after all faults are healed."""
        self.observer = ClusterMonitor(world)

    @property
    def spare_members(self) -> list[str]:
        """The names of the members that may join the cluster later."""
        return [f"kv-{self.shape.members + number}" for number in range(1, self.shape.newcomers + 1)]

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(self.nodes)

    async def leader(self) -> SimHost | None:
        """Returns the member that reports itself as the leader with the highest term, or None."""
        statuses = await self.observer.statuses(self.members)
        terms = [
            status.raftTerm if status is not None and status.leader == status.header.member_id else 0
            for status in statuses
        ]
        newest = max(terms)
        return self.members[terms.index(newest)] if newest else None

    async def wait_for_leader(self) -> SimHost:
        """Waits for a leader and returns it. Raises InvariantViolation on timeout."""
        async with liveness_deadline(self.world, self.patience_s, "there is no leader"):
            leader = await poll_until(self.leader)
        return leader  # noqa: RET504  # a return in the block would not be the last word for mypy

    async def wait_until_recovered(self) -> None:
        """Waits until every member is up and has finished recovery. Raises InvariantViolation on timeout."""
        async with liveness_deadline(self.world, self.patience_s, "a member has not joined the quorum"):
            await poll_until(lambda: self.observer.are_all_members_active(self.members))


def connect(runtime: Runtime, member: str) -> grpc.aio.Channel:
    """Returns a channel to a member's client port, given a simulated host's name or a real `host:port`."""
    address = member if ":" in member else f"{member}:{CLIENT_PORT}"
    return create_channel(address, net=runtime.net, random=runtime.random)
