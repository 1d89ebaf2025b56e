"""Commands report what they are waiting for, even without a terminal, and time out if a service does not respond."""

import asyncio

import pytest

from cluster.replica.interface import NoLeader
from cluster.service.member_client import MemberClient
from plugin.wait_reporter import WaitReporter
from runtime.sim import SwarmOptions, run


def test_adding_a_member_without_a_leader_reports_the_wait_and_fails(capsys):
    class Leaderless:
        async def propose(self, command):
            raise NoLeader("no leader")

    async def add(runtime):
        client = MemberClient("cache", [], runtime.random, WaitReporter(asyncio.get_running_loop().time))
        client.table = Leaderless()
        with pytest.raises(NoLeader):
            await client.add("cache-4", "cache-4:6380")

    async def scenario(world):
        await world.host("operator").boot(add)

    run(1, scenario, options=SwarmOptions())
    assert capsys.readouterr().err.splitlines() == ["orrery: waiting: no leader"] * 4
