"""Simulator tests of balanced channels over servers that crash and restart.

When an endpoint dies, only its in-flight calls and those needed to detect the failure may fail. It receives calls again
after it restarts. The tests inject faults under steady traffic and count the results of each phase.
"""

import asyncio
from typing import Any

import grpc
import grpc.aio
import pytest

from cluster.discovery import BalancedOptions, Endpoint, EndpointHealth, StaticSource
from cluster.discovery.pool import FAILURES
from net.resilience import EndpointConnectivity, LeastRequest, OutlierOptions
from net.rpc import RpcOptions
from runtime import Runtime
from runtime.sim import SwarmOptions
from tests.unit.cluster.discovery.simulated import SimulatedServers, Traffic, run_scenario

SEEDS = range(1, 3)
WORKERS = 4
FAST_RECONNECT = BalancedOptions(rpc=RpcOptions(reconnect_backoff_s_max=0.5))


def test_calls_are_distributed_round_robin() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel()
        async with Traffic(cluster, channel, WORKERS) as traffic:
            answers, failures = await traffic.measure(3.0)
        assert failures == 0
        assert set(answers) == {"s0", "s1", "s2"}
        assert max(answers.values()) - min(answers.values()) <= 2 * WORKERS
        assert channel.pool.in_flight == 0

    run_scenario(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["round_robin", "least_request"])
def test_killed_endpoint_fails_only_in_flight_calls(policy: str) -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        channel = await (
            cluster.channel()
            if policy == "round_robin"
            else cluster.channel(balancer=lambda runtime: LeastRequest(runtime.random))
        )
        async with Traffic(cluster, channel, WORKERS) as traffic:
            await traffic.measure(1.0)
            at_it = channel.pool.targets["s1:80"].in_flight
            cluster.world.host("s1").kill()
            answers, failures = await traffic.measure(2.0)
            assert failures <= at_it
            assert answers["s0"] + answers["s2"] > 100
            answers, failures = await traffic.measure(8.0)
            assert failures == 0
            cluster.boot("s1")
            # Wait out the reconnect backoff and a possible ejection.
            await asyncio.sleep(6.0)
            answers, failures = await traffic.measure(2.0)
            assert failures == 0
            assert answers["s1"] > answers["s0"] / 2
        assert channel.pool.in_flight == 0

    run_scenario(scenario, seeds=SEEDS)


@pytest.mark.slow
@pytest.mark.parametrize("refuses", [0.0, 1.0])
def test_crashed_host_fails_calls_only_until_ejected(refuses: float) -> None:
    """The host sends nothing, not even a reset. Calls time out until it is ejected, and again whenever the ejection
    ends.
    """

    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel()
        async with Traffic(cluster, channel, WORKERS) as traffic:
            await traffic.measure(1.0)
            cluster.world.host("s1").crash()
            _, failures = await traffic.measure(4.0)
            assert failures <= OutlierOptions().consecutive_failures + WORKERS
            _, failures = await traffic.measure(26.0)
            # The ejection ends, and the connection appears healthy until the keepalive times out.
            assert failures <= 2 * WORKERS
            answers, failures = await traffic.measure(10.0)
            assert failures == 0
            assert answers["s1"] == 0
            cluster.boot("s1")
            await asyncio.sleep(25.0)
            answers, failures = await traffic.measure(2.0)
            assert failures == 0
            assert answers["s1"] > answers["s0"] / 2

    run_scenario(scenario, options=SwarmOptions(refuse_probability=refuses))


@pytest.mark.slow
def test_rolling_restart_fails_no_calls() -> None:
    """On graceful shutdown, calls that a server has not started are retried on another server."""

    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel(options=FAST_RECONNECT)
        async with Traffic(cluster, channel, 8) as traffic:
            await traffic.measure(0.5)
            for name in cluster.servers:
                cluster.stopping[name].set()
                await asyncio.sleep(1.5)
                cluster.boot(name)
                await asyncio.sleep(1.5)
            answers, _ = await traffic.measure(2.0)
        assert traffic.failures == []
        assert set(answers) == {"s0", "s1", "s2"}

    run_scenario(scenario, seeds=SEEDS)


@pytest.mark.slow
def test_failing_endpoint_is_ejected_until_it_recovers() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel()
        cluster.failing.add("s2")
        async with Traffic(cluster, channel, WORKERS) as traffic:
            answers, failures = await traffic.measure(4.0)
            assert failures <= 5 + WORKERS
            assert channel.pool.outliers.ejected == 1
            _, failures = await traffic.measure(20.0)
            assert 1 <= failures <= 3 * WORKERS
            cluster.failing.clear()
            await asyncio.sleep(40.0)
            answers, failures = await traffic.measure(2.0)
            assert failures == 0
            assert answers["s2"] > answers["s0"] / 2

    run_scenario(scenario)


def test_without_ejection_one_third_of_calls_fail() -> None:
    """Control for the previous test, with ejection disabled."""

    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel(options=BalancedOptions(outliers=OutlierOptions(consecutive_failures=0)))
        cluster.failing.add("s2")
        async with Traffic(cluster, channel, WORKERS) as traffic:
            answers, failures = await traffic.measure(4.0)
        assert failures == pytest.approx(sum(answers.values()) / 2, rel=0.2)

    run_scenario(scenario)


def test_ejection_limit_holds_when_most_endpoints_fail() -> None:
    """The ejection limit holds: when three of four endpoints fail, two are ejected and the third still
    receives calls.
    """

    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel()
        cluster.failing.update({"s0", "s1", "s2"})
        async with Traffic(cluster, channel, WORKERS) as traffic:
            await traffic.measure(3.0)
            answers, failures = await traffic.measure(1.0)
        assert channel.pool.outliers.ejected == 2
        assert channel.pool.outliers.skipped_ejections > 0
        assert failures > 0
        assert set(answers) == {"s3"}

    run_scenario(scenario, servers=4)


def test_unhealthy_endpoints_are_skipped_until_panic_threshold() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        def told(*ill: str) -> list[Endpoint]:
            return [
                Endpoint(f"{name}:80", health=EndpointHealth.UNHEALTHY if name in ill else EndpointHealth.HEALTHY)
                for name in cluster.servers
            ]

        source = StaticSource(told())
        channel = await cluster.channel(source)
        async with Traffic(cluster, channel, WORKERS) as traffic:
            await traffic.measure(1.0)
            await cluster.run_on_client(replace(source, told("s0")))
            await asyncio.sleep(0.1)
            answers, _ = await traffic.measure(1.0)
            assert set(answers) == {"s1", "s2"}
            await cluster.run_on_client(replace(source, told("s0", "s1")))
            await asyncio.sleep(0.1)
            answers, _ = await traffic.measure(1.0)
            assert set(answers) == {"s0", "s1", "s2"}
            assert channel.pool.is_panicking
        assert traffic.failures == []

    run_scenario(scenario)


def replace(source: StaticSource, endpoints: Any) -> Any:
    async def work(_: Runtime) -> None:
        source.replace(endpoints)

    return work


def test_endpoint_changes_fail_no_calls() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        source = StaticSource(cluster.addresses("s0", "s1"))
        channel = await cluster.channel(source, BalancedOptions(drain_s=2.0))
        kept = channel.pool.targets["s1:80"]
        slow: Any = channel.unary_unary("/t/slow")

        async def ask(seconds: bytes) -> bytes:
            answer: bytes = await slow(seconds)
            return answer

        async with Traffic(cluster, channel, WORKERS) as traffic:
            await traffic.measure(0.5)
            running = [cluster.world.host("client").spawn(ask(b"1.0"), name="slow") for _ in range(4)]
            await asyncio.sleep(0.1)
            await cluster.run_on_client(replace(source, cluster.addresses("s1", "s2")))
            await asyncio.sleep(0.1)
            answers, failures = await traffic.measure(3.0)
            assert set(answers) == {"s1", "s2"}
            assert failures == 0
            # In-flight calls on the removed endpoint completed.
            assert {await task for task in running} == {b"s0", b"s1"}
            assert channel.pool.targets["s1:80"] is kept
            await cluster.run_on_client(replace(source, cluster.addresses("s0", "s1")))
            await asyncio.sleep(0.1)
            answers, failures = await traffic.measure(1.0)
            assert set(answers) == {"s0", "s1"}
            assert failures == 0

    run_scenario(scenario)


def test_stream_on_removed_endpoint_ends_as_unavailable() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        source = StaticSource(cluster.addresses("s0"))
        channel = await cluster.channel(source, BalancedOptions(drain_s=1.0))

        async def listen(_: Runtime) -> tuple[int, grpc.StatusCode]:
            heard = 0
            try:
                async for _name in channel.unary_stream("/t/tell")(b"100000"):
                    heard += 1
            except grpc.aio.AioRpcError as error:
                return heard, error.code()
            raise AssertionError

        listening = asyncio.ensure_future(cluster.run_on_client(listen))
        await asyncio.sleep(0.5)
        await cluster.run_on_client(replace(source, cluster.addresses("s1")))
        heard, code = await listening
        assert code is grpc.StatusCode.UNAVAILABLE
        assert 100 < heard < 160

    run_scenario(scenario)


def test_calls_resume_after_empty_endpoint_set() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        source = StaticSource(cluster.addresses())
        channel = await cluster.channel(source)
        async with Traffic(cluster, channel, 1) as traffic:
            await traffic.measure(0.5)
            await cluster.run_on_client(replace(source, []))
            _, failures = await traffic.measure(0.5)
            assert failures > 5
            await cluster.run_on_client(replace(source, cluster.addresses()))
            await asyncio.sleep(0.05)
            _, failures = await traffic.measure(0.5)
            assert failures == 0

    run_scenario(scenario)


def test_the_same_seed_gives_the_same_run() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel(balancer=lambda runtime: LeastRequest(runtime.random))
        async with Traffic(cluster, channel, WORKERS) as traffic:
            await traffic.measure(0.3)
            cluster.world.host("s1").kill()
            await traffic.measure(1.0)
            cluster.boot("s1")
            await traffic.measure(1.0)

    hashes = [[outcome.trace_hash for outcome in run_scenario(scenario, seeds=(5, 6))] for _ in range(2)]
    assert hashes[0] == hashes[1]
    assert hashes[0][0] != hashes[0][1]


def test_connectivity_states_and_close() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel()

        async def work(_: Runtime) -> None:
            assert channel.get_state() is grpc.ChannelConnectivity.CONNECTING
            await channel.channel_ready()
            assert channel.get_state() is grpc.ChannelConnectivity.READY
            call = channel.unary_unary("/t/slow")(b"0.2")
            await asyncio.sleep(0.05)
            await channel.close(1.0)
            assert await call in (b"s0", b"s1", b"s2")
            assert channel.get_state() is grpc.ChannelConnectivity.SHUTDOWN
            await channel.close()
            with pytest.raises(grpc.aio.UsageError):
                await channel.channel_ready()
            with pytest.raises(grpc.aio.AioRpcError):
                await channel.unary_unary("/t/who")(b"")
            assert len([task for task in asyncio.all_tasks() if "endpoint/" in task.get_name()]) == 0

        await cluster.run_on_client(work)

    run_scenario(scenario)


def test_no_reachable_endpoint_is_definite_unavailable() -> None:
    async def scenario(cluster: SimulatedServers) -> None:
        channel = await cluster.channel(StaticSource(["nowhere:1", "s0:81"]))

        async def work(_: Runtime) -> None:
            with pytest.raises(grpc.aio.AioRpcError, match="none of the 2 endpoints") as caught:
                await channel.unary_unary("/t/who")(b"")
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE
            assert getattr(caught.value, "definite", False)
            assert channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE
            assert {target.connectivity for target in channel.pool} == {EndpointConnectivity.AWAY}

        await cluster.run_on_client(work)

    run_scenario(scenario)


def test_status_codes_counted_as_endpoint_failures() -> None:
    assert {grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED} < FAILURES
    busy_or_alike = {grpc.StatusCode.NOT_FOUND, grpc.StatusCode.RESOURCE_EXHAUSTED, grpc.StatusCode.UNIMPLEMENTED}
    assert not busy_or_alike & FAILURES
