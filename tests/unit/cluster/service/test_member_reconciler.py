"""Tests of member list propagation, for cases that are hard to produce in a full cluster."""

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import Any, cast

from cluster.replica import LocalReplica, Replica
from cluster.replica.command_machine import StructStateMachine
from cluster.replica.commands import encode
from cluster.service.member_reconciler import MemberReconciler
from cluster.service.members import ClusterIdentity, Member
from net.rpc.factories import create_channel, create_server, listen
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from tests.unit.cluster.replica.seats import Reserve, Seats

FIRST, SECOND, THIRD, GONE = (Member(number, f"node-{number}", f"node-{number}:7000") for number in range(1, 5))


class FixedListReconciler(MemberReconciler):
    """A reconciler whose member list is set by the test."""

    stated: Iterable[Member] = ()

    def members(self) -> list[Member]:
        return list(self.stated)

    def desired_voters(self, replica: Replica[Any]) -> frozenset[int]:
        return replica.configuration.voters  # There is nothing to change.


def boot(world: World, known: ClusterIdentity, stated: Iterable[Member] = (), *, leader: int, applied: int = 0) -> None:
    """Starts a member that has applied `applied` log entries and follows `leader`."""

    async def serve(runtime: Runtime) -> None:
        replica = LocalReplica(StructStateMachine(Seats()), member_id=known.member.id)
        for seat in range(applied):
            await replica.propose(encode(Reserve(str(seat), "ann")), timeout_s=1)
        replica.set_leader(leader)
        server = create_server(net=runtime.net)
        channel = partial(create_channel, net=runtime.net, random=runtime.random)
        keeper = FixedListReconciler(known, [cast("Replica[Any]", replica)], channel, server)
        keeper.stated = stated
        await listen(server, known.member.peer_address)
        await server.start()
        await keeper.run()

    world.host(known.member.name).boot(serve)


def test_leader_sends_member_list_only_to_members() -> None:
    async def scenario(world: World) -> None:
        leading, silent, stranger = (ClusterIdentity(1, own, (own, GONE)) for own in (FIRST, SECOND, THIRD))
        # The non-member has taken over a former member's address.
        members = (FIRST, SECOND, replace(GONE, peer_address=THIRD.peer_address))
        boot(world, leading, members, leader=FIRST.id, applied=1)
        boot(world, silent, leader=0)
        boot(world, stranger, leader=0)
        await asyncio.sleep(5)
        assert silent.members == members
        assert stranger.members == (THIRD, GONE)

    run(1, scenario, options=SwarmOptions())


def test_leaderless_member_learns_list_from_longer_log() -> None:
    async def scenario(world: World) -> None:
        before = (FIRST, SECOND, THIRD)
        now = (FIRST, SECOND, GONE)
        ahead, behind, removed = (ClusterIdentity(1, own, before) for own in before)
        boot(world, ahead, now, leader=0, applied=2)
        boot(world, behind, before, leader=0, applied=1)
        boot(world, removed, before, leader=0, applied=1)
        await asyncio.sleep(5)
        assert ahead.members == now
        assert behind.members == (*before, GONE), "it may need those that it knew, too"
        assert removed.members == before

    run(1, scenario, options=SwarmOptions())
