"""Tests that all three processes of a service, including one without a replica, can change a shared state."""

import asyncio
from collections.abc import Mapping

import pytest

from cluster.deployment.catalog import SERVICES
from cluster.replica.commands import CommandRefused
from cluster.replica.member_table import AddMember, ListMembers, MemberTable, RemoveMember
from cluster.replica.remote import RemoteStateClient
from cluster.replica.state import ReplicatedState
from cluster.service.config import ReplicatedConfig, ReplicationSection
from cluster.service.member_client import MemberClient
from cluster.service.member_service import member_table_service_name
from cluster.service.members import member_id
from cluster.service.replicated import ReplicatedService
from cluster.spec import PortSpec, ServiceSpec
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from runtime.tasks import TaskScope
from tests.unit.cluster.replica.seats import Reserve, Seats, SeatsOf
from tests.waiting import until

SEEN: dict[str, list[str]] = {}
"""The final query result of each process."""
STARTED: dict[str, "SeatsService"] = {}


class SeatsSection(ReplicationSection, frozen=True, forbid_unknown_fields=True, kw_only=True):
    listen: str
    advertise: str


class SeatsConfig(ReplicatedConfig, frozen=True, forbid_unknown_fields=True, kw_only=True):
    seats: SeatsSection

    @property
    def endpoints(self) -> Mapping[str, str]:
        return {"seats": self.seats.advertise}


class SeatsService(ReplicatedService[SeatsConfig]):
    name = "seats"
    seats: ReplicatedState[Seats]
    nodes: tuple[str, ...] = ("seats-1", "seats-2", "seats-4")

    async def open(self) -> None:
        await super().open()
        self.seats = await self.replicate(1, Seats(), nodes=self.nodes)
        STARTED[self.config.node] = self

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        scope.spawn(self._reserve(), name="reserve")

    async def _reserve(self) -> None:
        while not all(check.ok for check in self.checks()):
            await asyncio.sleep(0.1)
        await self.seats.propose(Reserve(self.config.node, "ann"))
        while len(found := await self.seats.query(SeatsOf("ann"))) < 3:
            await asyncio.sleep(0.1)
        SEEN[self.config.node] = sorted(found)


async def _scenario(world: World) -> None:
    cluster = SimCluster(world, {"seats": 3})
    cluster.boot_all()
    async with asyncio.timeout(60):
        while len(SEEN) < 3:
            await asyncio.sleep(0.1)


async def _replace_member_scenario(world: World) -> None:
    """Replaces the first process with a fourth."""
    cluster = SimCluster(world, {"seats": 3}, ["operator"])
    cluster.boot_all()

    async def replace(runtime: Runtime) -> None:
        channels = [cluster.channel(runtime, name, "peer") for name in ("seats-2", "seats-3")]
        members = MemberClient("seats", channels, runtime.random)
        address = cluster.address("seats-2", "peer").replace("-2", "-4")
        member = await members.add("seats-4", address)
        assert await members.add("seats-4", address) == member
        cluster.add_member("seats-4", f"{member:x}")
        await until(lambda: "seats-4" in SEEN)
        await members.remove("seats-1")
        cluster.remove_member("seats-1")
        await members.remove("seats-1")
        table: RemoteStateClient[MemberTable] = RemoteStateClient(
            member_table_service_name("seats"), lambda _: cluster.channel(runtime, "seats-4", "peer"), [member]
        )
        names = {place.name for place in (await table.query(ListMembers())).values()}
        assert names == {"seats-2", "seats-3", "seats-4"}
        with pytest.raises(CommandRefused, match="the port must be a number"):
            await members.add("seats-5", "seats-5:70000")
        with pytest.raises(CommandRefused, match="was removed and cannot rejoin"):
            await table.propose(AddMember("seats-1", "seats-1:1", member_id("simulated", "seats-1")))

    await world.host("operator").boot(replace)


@pytest.fixture(autouse=True)
def service(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = ServiceSpec(
        name="seats",
        service=f"{__name__}:SeatsService",
        config=f"{__name__}:SeatsConfig",
        processes=3,
        first_port=900,
        standard_port=7000,
        endpoints={"seats": ""},
        more_ports={"peer": PortSpec("seats.peer_listen", 1, 7001, is_inner=True)},
        has_members=True,
    )
    monkeypatch.setitem(SERVICES, "seats", spec)
    SEEN.clear()
    STARTED.clear()


def test_all_processes_share_a_state() -> None:
    run(1, _scenario, options=SwarmOptions())
    names = ["seats-1", "seats-2", "seats-3"]
    assert dict.fromkeys(names, names) == SEEN


def test_member_with_a_replica_by_name_cannot_be_removed() -> None:
    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"seats": 3}, ["operator"])
        cluster.boot_all()

        async def remove(runtime: Runtime) -> None:
            await until(lambda: len(SEEN) == 3)
            for asked in ("seats-2", "seats-3"):  # With and without a replica.
                members = MemberClient("seats", [cluster.channel(runtime, asked, "peer")], runtime.random)
                with pytest.raises(CommandRefused, match=r"seats-1 cannot be removed.*same name and an empty data"):
                    await members.table.propose(RemoveMember(member_id("simulated", "seats-1")))
            await MemberClient("seats", [cluster.channel(runtime, "seats-2", "peer")], runtime.random).remove("seats-3")
            assert STARTED["seats-2"].info_sections() == {
                "replicas": ["seats-1", "seats-2", "seats-4"],
                "missing_replicas": ["seats-4"],
            }

        await world.host("operator").boot(remove)

    run(1, scenario, options=SwarmOptions())


def test_new_member_replaces_initial_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SeatsService, "nodes", ())
    run(1, _replace_member_scenario, options=SwarmOptions())
