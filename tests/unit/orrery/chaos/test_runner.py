"""The final verdict of a chaos run."""

import asyncio
import time
from unittest.mock import AsyncMock, Mock

import pytest

from lab.checkers.verdict import Validity
from orrery.chaos.runner import ChaosOutcome, ChaosRun, FaultEpisode, ServiceCheckResult
from plugin.chaos.traffic import OperationHistoryFile


def outcome(*answers: Validity, problem: str = "", is_steady: bool = True) -> ChaosOutcome:
    services = {f"service-{number}": ServiceCheckResult(answer, "", "", 1) for number, answer in enumerate(answers)}
    return ChaosOutcome(services=services, problem=problem, is_steady=is_steady)


def test_worst_verdict_wins() -> None:
    assert outcome("yes", "yes").verdict == "yes"
    assert outcome("yes", "unknown").verdict == "unknown"
    assert outcome("unknown", "no", "yes").verdict == "no"
    assert outcome().verdict == "unknown"


def test_failure_to_recover_gives_no() -> None:
    assert outcome("yes", problem="kv is not whole").verdict == "no"


def test_cluster_that_never_served_gives_unknown() -> None:
    assert outcome("yes", problem="no topic was made", is_steady=False).verdict == "unknown"


@pytest.mark.parametrize(("gap_s", "verdict"), [(21.5, "yes"), (30.5, "no")])
def test_only_a_kill_of_the_service_s_leader_has_a_time_limit(gap_s: float, verdict: Validity) -> None:
    result = outcome("yes")
    result.episodes = [
        FaultEpisode(fault, [node], 0.0, unserved_s={"service-0": unserved_s}, hits_leader=hits_leader)
        for fault, node, unserved_s, hits_leader in (
            ("kill", "service-0-1", 3.0, True),
            ("kill-leader", "service-0-2", gap_s, True),
            ("kill", "service-0-3", 40.0, False),
            ("pause", "service-0-1", 40.0, True),
            ("kill", "kv-1", 40.0, True),
        )
    ]
    result.check_failovers("service-0", 30.0)
    assert (result.verdict, result.services["service-0"].failover_s) == (verdict, gap_s)


@pytest.mark.parametrize(("write_s", "problem"), [(50, ""), (70, "slow did not acknowledge a write for 60 s")])
async def test_time_limit_applies_to_each_write(write_s, problem, tmp_path, monkeypatch):
    now_ns = 0
    monkeypatch.setattr(time, "monotonic_ns", lambda: now_ns)
    monkeypatch.setattr("orrery.chaos.runner.POLL_INTERVAL_S", 0)
    monkeypatch.setattr("orrery.chaos.runner.nodes_with_fault_rules", lambda _: [])
    monkeypatch.setattr("orrery.chaos.runner.heal_and_restart", lambda _: None)
    history = OperationHistoryFile(tmp_path / "slow.jsonl")
    stopping = asyncio.Event()

    async def write_slowly():
        nonlocal now_ns
        while not stopping.is_set():
            invocation = history.invoke("client", "write", "key", "value")
            now_ns += write_s * 10**9
            await asyncio.sleep(0)
            history.ok(invocation)

    run = ChaosRun(Mock(), Mock(), [], tmp_path, print)
    run.traffic.append(AsyncMock(service="slow", history=history, clients=lambda: [write_slowly()], stop=stopping.set))
    await run.run_under_traffic(AsyncMock())
    history.close()
    assert run.outcome.problem == problem
