import asyncio
import contextlib
import functools
import time
import weakref
from collections.abc import Callable
from pathlib import Path

import pytest

from lab.checkers.check import check_history
from lab.checkers.history import read_history
from lab.checkers.verdict import CheckLimits as CheckerLimits
from lab.sim import single_run as module
from lab.sim.histories import HistoryCollection
from lab.sim.scenario_config import InvariantViolation, Scenario, ScenarioConfig
from lab.sim.single_run import code_version, run_seed
from runtime.sim import SimLimits, World

Stage = Callable[[Scenario], None]


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> Stage:
    """Returns a function that makes every scenario name resolve to the given scenario."""

    def put(scenario: Scenario) -> None:
        setting = ScenarioConfig(
            scenario, limits=SimLimits(virtual_s_max=60), safeguards={"brakes": contextlib.nullcontext}
        )
        monkeypatch.setattr(module, "load_scenario", lambda _: setting)

    return put


async def passes(world: World, histories: HistoryCollection) -> None:
    world.host("a").record_event("hello")
    await asyncio.sleep(1)


async def fails(world: World, histories: HistoryCollection) -> None:
    await passes(world, histories)
    async with asyncio.TaskGroup() as group:
        group.create_task(_raise_assertion())


async def _raise_assertion() -> None:
    raise AssertionError("two and two\nis five")


async def exceeds_time_limit(world: World, histories: HistoryCollection) -> None:
    await asyncio.sleep(100)


async def reads_real_clock(world: World, histories: HistoryCollection) -> None:
    time.time()


async def raises_contradiction(world: World, histories: HistoryCollection) -> None:
    raise InvariantViolation("convergence", "members hold different things")


async def record_write_and_read(histories: HistoryCollection, value: int) -> None:
    """Records a write of 1 and a read of `value`."""
    recorder = histories.new_recorder("registers", "register")
    invocation = recorder.invoke(0, "write", "a", 1)
    await asyncio.sleep(1)
    recorder.ok(invocation, 1)
    recorder.ok(recorder.invoke(0, "read", "a"), value)


async def reads_right(world: World, histories: HistoryCollection) -> None:
    histories.new_recorder("silence", "lock")
    await record_write_and_read(histories, 1)


async def reads_wrong(world: World, histories: HistoryCollection) -> None:
    await record_write_and_read(histories, 2)


async def reads_wrong_and_fails(world: World, histories: HistoryCollection) -> None:
    await record_write_and_read(histories, 2)
    await raises_contradiction(world, histories)


def test_passing_scenario_gives_yes(stage: Stage) -> None:
    stage(passes)
    played = run_seed("kv", 7)
    assert played.passed
    assert played.as_json() == {
        "seed": 7,
        "scenario": "kv",
        "verdict": "yes",
        "trace_hash": played.outcome.trace_hash,
        "virtual_s": 1.0,
        "steps": played.outcome.steps,
        "connections": 0,
        "messages": 0,
        "bytes": 0,
        "syncs": 0,
    }
    assert played.log == ()


def test_world_is_freed_after_the_run(stage: Stage) -> None:
    worlds: list[weakref.ref[World]] = []

    async def keeps_reference(world: World, histories: HistoryCollection) -> None:
        worlds.append(weakref.ref(world))
        await fails(world, histories)

    stage(keeps_reference)
    assert run_seed("kv", 7).verdict == "no"
    assert worlds[0]() is None


def test_recording_logs_events_without_changing_trace(stage: Stage) -> None:
    stage(passes)
    recorded = run_seed("kv", 7, record=True)
    assert recorded.outcome.trace_hash == run_seed("kv", 7).outcome.trace_hash
    assert [event.what for event in recorded.log] == ["hello"]


def test_exception_gives_no_with_replay_command(stage: Stage) -> None:
    stage(fails)
    played = run_seed("kv", 7, without="brakes")
    assert not played.passed
    told = played.as_json()
    assert told["verdict"] == "no"
    assert told["without"] == "brakes"
    assert told["virtual_s"] == 1.0
    assert told["failure"] == "AssertionError: two and two\nis five"
    assert told["replay"] == "orrery sim replay 7 --scenario kv --without brakes"
    assert told["commit"] == code_version()
    assert "hello" in played.story
    assert "_raise_assertion" in played.traceback


@pytest.mark.parametrize(
    ("scenario", "failure"), [(exceeds_time_limit, "LimitReached"), (reads_real_clock, "DeterminismLeak")]
)
def test_limit_or_leak_gives_unknown(stage: Stage, scenario: Scenario, failure: str) -> None:
    stage(scenario)
    played = run_seed("kv", 7)
    assert played.verdict == "unknown"
    assert not played.passed
    assert played.failure.startswith(f"{failure}: ")


def test_failed_history_check_names_checker(stage: Stage) -> None:
    stage(reads_right)
    assert run_seed("kv", 7).passed
    stage(reads_wrong)
    played = run_seed("kv", 7)
    assert (played.verdict, played.checker) == ("no", "register")
    assert played.failure.startswith("register: not linearizable in 1 of 1 parts")
    assert played.as_json()["checker"] == "register"
    assert played.outcome.virtual_s == 1.0


def test_history_checker_takes_precedence_over_scenario_check(stage: Stage) -> None:
    stage(raises_contradiction)
    assert (run_seed("kv", 7).verdict, run_seed("kv", 7).checker) == ("no", "convergence")
    stage(reads_wrong_and_fails)
    played = run_seed("kv", 7)
    assert played.checker == "register"
    assert played.failure.endswith("The run ended with InvariantViolation: members hold different things")


def test_histories_are_kept_and_give_the_same_verdict(stage: Stage, tmp_path: Path) -> None:
    stage(reads_wrong_and_fails)
    played = run_seed("kv", 7, without="brakes", histories_dir=tmp_path / "new")
    assert [path.name for path in played.histories] == ["kv-7-without-brakes.registers.jsonl"]
    assert played.as_json()["histories"] == [str(tmp_path / "new" / "kv-7-without-brakes.registers.jsonl")]
    assert check_history("register", read_history(played.histories[0])).answer == "no"
    with pytest.raises(FileExistsError):
        run_seed("kv", 7, without="brakes", histories_dir=tmp_path / "new")


def test_inconclusive_checker_gives_unknown(stage: Stage, monkeypatch: pytest.MonkeyPatch) -> None:
    async def race(world: World, histories: HistoryCollection) -> None:
        recorder = histories.new_recorder("registers", "register")
        invoked = [recorder.invoke(process, "write", "a", process) for process in range(3)]
        for invocation in invoked:
            recorder.ok(invocation)
        recorder.ok(recorder.invoke(0, "read", "a"), 1)

    monkeypatch.setattr(
        HistoryCollection,
        "check_all",
        functools.partialmethod(HistoryCollection.check_all, limits=CheckerLimits(steps_max=0)),
    )
    stage(race)
    played = run_seed("kv", 7)
    assert (played.verdict, played.checker) == ("unknown", "register")


def test_commit_is_git_hash_or_version() -> None:
    name = code_version().removesuffix("-dirty")
    assert name.startswith("version ") or (len(name) == 40 and set(name) <= set("0123456789abcdef"))
