"""During a partition, every cache node responds or closes the connection well before a client's timeout of 10 s.

Method: clients send one command each to every node, on existing and new connections, at many times around the cut.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Sequence

import pytest

from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.cache.protocol.client import Client, NoReply
from services.cache.simulation.scenarios import CacheCluster

CLIENT_PORT = 6379
CLUSTER_PORT = 16379
CUT_AT_S = 1.0
SEND_AT_S = [CUT_AT_S - 0.001 * step for step in range(1, 10)] + [CUT_AT_S + 0.2 * step for step in range(15)]
"""The times of the commands: in flight at the cut, and then until the election has ended."""
RESPONSE_S_MAX = 5.0
LINUX_TIMEOUTS = SwarmOptions(connect_timeout_s=127.0, user_timeout_s=900.0)


def longest_wait_s(seed: int, role: str, port: int, command: Sequence[str], *, still_receives: bool = False) -> float:
    """Cuts off a node with the given role, and returns the longest time for which a command had no outcome."""
    waits_s: list[float] = []

    async def scenario(world: World) -> None:
        cluster = CacheCluster(world, {})

        async def send(runtime: Runtime, node: str, at_s: float, is_new: bool) -> None:
            await asyncio.sleep(at_s if is_new else 0)
            client = await Client.connect(runtime, f"{node}:{port}")
            await asyncio.sleep(0 if is_new else at_s)
            sent_s = world.virtual_s
            with contextlib.suppress(NoReply):
                await client.execute(command)
            waits_s.append(world.virtual_s - sent_s)
            client.close()

        async def send_all(runtime: Runtime) -> None:
            cases = itertools.product(cluster.services, SEND_AT_S, (True,) if still_receives else (True, False))
            await asyncio.gather(*(send(runtime, *case) for case in cases))

        cluster.boot_all()
        await cluster.wait_until_writable()
        await asyncio.sleep(2 + world.random.random())
        node = next(name for name, service in cluster.services.items() if service.role()[0] == role)
        sending = cluster.clients[0].boot(send_all)
        await asyncio.sleep(CUT_AT_S - (0.5 if still_receives else 0))
        for other in sorted(cluster.services.keys() - {node}):
            world.net.cut(node, other, both=not still_receives)
        await sending

    run(seed, scenario, options=LINUX_TIMEOUTS)
    return max(waits_s)


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_relay_stops_connecting_to_an_unreachable_primary(role: str) -> None:
    assert longest_wait_s(1, role, CLIENT_PORT, ("SET", "key", "value")) < RESPONSE_S_MAX


def test_relay_gives_up_on_a_primary_that_it_hears_but_cannot_reach() -> None:
    wait_s = longest_wait_s(1, "follower", CLIENT_PORT, ("SET", "key", "value"), still_receives=True)
    assert wait_s == pytest.approx(6.0, abs=0.1)


def test_forwarded_command_fails_if_its_reply_is_cut_off() -> None:
    assert longest_wait_s(1, "follower", CLUSTER_PORT, ("PUBLISH", "channel", "message")) < RESPONSE_S_MAX


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_subscription_does_not_wait_for_a_failed_announcement(seed: int) -> None:
    assert longest_wait_s(seed, "leader", CLUSTER_PORT, ("SUBSCRIBE", "channel")) < RESPONSE_S_MAX
