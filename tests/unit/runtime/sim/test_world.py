"""Tests that a seed produces the same run in every process, and that nondeterminism is detected."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from runtime import Runtime
from runtime.failpoints import failpoint, register
from runtime.sim import (
    DeterminismLeak,
    HostCrashed,
    LimitReached,
    SimLimits,
    SimulationFailed,
    SwarmOptions,
    World,
    run,
)

PROGRAM = Path(__file__).with_name("leaky_program.py")
ROOT = Path(__file__).parents[4]
SITE = register("test.sim.world")


def run_program(kind: str, hash_seed: int, seeds: range) -> list[str]:
    done = subprocess.run(
        [sys.executable, str(PROGRAM), kind, *map(str, seeds)],
        env={**os.environ, "PYTHONHASHSEED": str(hash_seed), "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=100,
        check=True,
    )
    return done.stdout.splitlines()


@pytest.mark.slow
def test_fifty_seeds_give_equal_traces_in_two_processes() -> None:
    one = run_program("clean", 1, range(50))
    other = run_program("clean", 2, range(50))
    assert one == other
    assert len({line.split()[1] for line in one}) == 50


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["task-ids", "ids", "strings", "early-clock"])
def test_nondeterminism_shows_as_different_traces(kind: str) -> None:
    assert run_program(kind, 1, range(4)) != run_program(kind, 2, range(4))


@pytest.mark.parametrize("kind", ["clock", "entropy"])
def test_real_clock_or_entropy_access_raises_leak(kind: str) -> None:
    assert run_program(kind, 1, range(2)) == ["DeterminismLeak", "DeterminismLeak"]


def test_recording_shows_where_runs_diverge() -> None:
    def recorded(seed: int, extra: bool) -> list[str]:
        async def scenario(world: World) -> None:
            await asyncio.sleep(1)
            if extra:
                await asyncio.sleep(0)
            await asyncio.sleep(1)

        return run(seed, scenario, options=SwarmOptions(), record=True).recorded

    assert recorded(1, False) == recorded(1, False)
    one = recorded(1, False)
    other = recorded(1, True)
    parted = next(place for place, lines in enumerate(zip(one, other, strict=False)) if lines[0] != lines[1])
    assert parted > 0
    assert all("0x" not in line for line in one + other)
    assert any("step of scenario" in line for line in one)


def test_recording_logs_sends_and_receives() -> None:
    async def serve(_: Runtime) -> None:
        async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(await reader.readexactly(3))
            writer.close()

        await (await asyncio.start_server(echo, "0.0.0.0", 7)).serve_forever()

    async def ask(_: Runtime) -> None:
        reader, writer = await asyncio.open_connection("server", 7)
        writer.write(b"abc")
        assert await reader.read() == b"abc"
        writer.close()

    async def scenario(world: World) -> None:
        world.host("server").boot(serve)
        await world.host("client").boot(ask)

    def played(*, record: bool) -> World:
        world = World(1, options=SwarmOptions(), record=record)
        world.run_scenario(scenario)
        return world

    world = played(record=True)
    assert world.trace.log is not None
    messages = [event for event in world.trace.log if event.size]
    assert [(event.host, event.what, event.peer, event.size) for event in messages] == [
        ("client", "sends", "server", 3),
        ("server", "takes", "client", 3),
        ("server", "sends", "client", 3),
        ("client", "takes", "server", 3),
    ]
    asked, heard, answered, _ = messages
    assert asked.pipe == heard.pipe != answered.pipe
    assert asked.virtual_s < heard.virtual_s
    assert ("server", "boot 1") in [(event.host, event.what) for event in world.trace.log]
    plain = played(record=False)
    assert plain.trace.log is None
    assert plain.trace.hex() == world.trace.hex()


def test_random_streams_are_independent() -> None:
    def network_draws(user_draws: int) -> float:
        async def scenario(world: World) -> None:
            for _ in range(user_draws):
                world.random.random()
            drawn.append(world.net.random.random())

        drawn: list[float] = []
        run(5, scenario)
        return drawn[0]

    assert network_draws(0) == network_draws(100)


def test_seed_determines_swarm_options() -> None:
    async def nothing(world: World) -> None:
        worlds.append(world.options)

    worlds: list[SwarmOptions] = []
    for seed in range(40):
        run(seed, nothing)
    assert len(set(worlds)) > 35
    assert {options.schedule for options in worlds} == {*SwarmOptions.sample.__globals__["Schedule"]}


def test_failure_reports_seed_and_event_log() -> None:
    async def scenario(world: World) -> None:
        world.host("kv-1").record_event("became leader")
        await asyncio.sleep(2)
        raise AssertionError("lost a write")

    with pytest.raises(SimulationFailed) as caught:
        run(77, scenario)
    text = str(caught.value)
    assert "seed 77 failed after 2.000" in text
    assert "AssertionError: lost a write" in text
    assert "kv-1         became leader" in text
    assert caught.value.seed == 77


def test_limits_of_a_run() -> None:
    async def scenario(world: World) -> None:
        await asyncio.sleep(100)

    run(1, scenario)
    with pytest.raises(SimulationFailed) as caught:
        run(1, scenario, limits=SimLimits(virtual_s_max=10))
    assert isinstance(caught.value.__cause__, LimitReached)


def test_a_swallowed_leak_still_fails_the_run() -> None:
    async def scenario(world: World) -> None:
        try:
            os.urandom(1)
        except DeterminismLeak:
            pass

    with pytest.raises(SimulationFailed, match=r"os\.urandom was called from .*test_world\.py"):
        run(1, scenario)
    assert len(os.urandom(3)) == 3


def test_failpoint_fires_on_one_host_after_skips() -> None:
    passes: list[str] = []

    async def scenario(world: World) -> None:
        async def main(runtime: Runtime, name: str) -> None:
            for _ in range(5):
                failpoint(SITE)
                passes.append(name)
                await asyncio.sleep(1)

        world.sites.arm(world.host("a"), SITE, skip=2)
        for name in ("a", "b"):
            world.host(name).boot(lambda runtime, name=name: main(runtime, name))  # type: ignore[misc]
        await asyncio.sleep(10)
        assert not world.host("a").powered

    run(1, scenario)
    assert (passes.count("a"), passes.count("b")) == (2, 5)
    failpoint(SITE)
    assert issubclass(HostCrashed, BaseException)


def test_documented_example_runs(capsys: pytest.CaptureFixture[str]) -> None:
    text = (ROOT / "docs" / "simulator.md").read_text()
    example = text.partition("```python\n")[2].partition("```")[0]
    exec(compile(example, "docs/simulator.md", "exec"), {"__name__": "example"})
    assert "Outcome(seed=7, trace_hash=" in capsys.readouterr().out
    assert "bytes=10" in example


def test_process_ids_are_simulated() -> None:
    """Regression test: an admin port reported the real process id, which made traces differ."""
    seen: list[int] = []

    async def scenario(world: World) -> None:
        async def main(_: Runtime) -> None:
            seen.append(os.getpid())

        for _ in range(2):
            await world.host("a").boot(main)
        await world.host("b").boot(main)

    here = os.getpid()
    run(1, scenario)
    first = list(seen)
    run(2, scenario)
    assert len(set(first)) == 3
    assert seen == first + first
    assert here not in first
    assert os.getpid() == here


def test_host_booted_while_a_failed_scenario_unwinds_is_ended() -> None:
    booted = []

    async def restart_when_unwound(world: World) -> None:
        try:
            await asyncio.sleep(60)
        finally:
            host = world.host("late")
            host.boot(lambda runtime: asyncio.sleep(60))
            booted.append(host.process)

    async def scenario(world: World) -> None:
        task = asyncio.create_task(restart_when_unwound(world))
        await asyncio.sleep(1)
        raise ValueError(task.get_name())

    with pytest.raises(SimulationFailed, match="ValueError"):
        run(1, scenario)
    assert [process.alive for process in booted] == [False]
