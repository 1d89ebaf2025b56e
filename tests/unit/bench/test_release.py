"""The statistics, the order of turns and the exit code of the comparison with a release."""

import math
from contextlib import nullcontext
from pathlib import Path
from random import Random

import pytest

from bench.documents.load import Sample
from bench.release.__main__ import BASELINE, CURRENT, report, run_round
from bench.release.changes import Change, Verdict, paired_change, t_quantile, verdict
from bench.release.workloads import Benchmark, Side


@pytest.mark.parametrize(("degrees", "quantile"), [(1, 12.706), (4, 2.776), (7, 2.365), (9, 2.262), (30, 2.042)])
def test_t_quantiles_match_the_published_values(degrees: int, quantile: float) -> None:
    assert t_quantile(degrees) == pytest.approx(quantile, abs=0.01)


def test_pairing_cancels_the_speed_of_the_machine() -> None:
    change = paired_change([[(100, 90), (200, 180)], [(50, 45), (1000, 900)]])
    assert change == pytest.approx((-0.1, -0.1, -0.1))


def test_the_interval_covers_the_true_change_although_processes_differ_in_speed() -> None:
    random = Random(0)
    covered = 0
    for _ in range(2000):
        process_errors = [random.gauss(0, 0.03) for _ in range(5)]
        change = paired_change(
            [(1.0, 0.9 * math.exp(error + random.gauss(0, 0.01))) for _ in range(2)] for error in process_errors
        )
        covered += change.low <= -0.1 <= change.high
    assert covered / 2000 == pytest.approx(0.95, abs=0.015)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (Change(0.10, 0.05, 0.15), Verdict.WITHIN_LIMIT),
        (Change(-0.029, -0.04, -0.02), Verdict.WITHIN_LIMIT),
        (Change(-0.05, -0.11, 0.01), Verdict.WITHIN_NOISE),
        (Change(-0.03, -0.05, -0.01), Verdict.SLOWER),
    ],
)
def test_a_workload_is_slower_if_its_loss_exceeds_both_the_limit_and_the_noise(
    change: Change, expected: Verdict
) -> None:
    assert verdict(change) is expected


@pytest.mark.parametrize(
    ("order", "expected_turns", "expected_pairs"),
    [((BASELINE, CURRENT), "BAABBA", [(3, 4), (6, 5)]), ((CURRENT, BASELINE), "ABBAAB", [(4, 3), (5, 6)])],
)
def test_a_round_discards_the_warm_up_and_pairs_adjacent_turns(
    order: tuple[int, int], expected_turns: str, expected_pairs: list[tuple[int, int]]
) -> None:
    turns = []

    def start(_folder: Path, orrery: Path) -> nullcontext[Side]:
        def turn() -> dict[str, Sample]:
            turns.append(orrery.name)
            return {"get": Sample(len(turns), 1.0)}

        return nullcontext(Side([], [turn]))

    pairs = run_round(Benchmark(start), (Path("A"), Path("B")), order)["get"]
    assert "".join(turns) == expected_turns
    assert [(old.requests_per_s, new.requests_per_s) for old, new in pairs] == expected_pairs


def test_the_exit_code_is_1_if_any_workload_is_slower(capsys: pytest.CaptureFixture[str]) -> None:
    unchanged = [[(Sample(1000.0, 100.0), Sample(1000.0, 100.0))]] * 2
    slower = [[(Sample(1000.0, 100.0), Sample(800.0, 125.0))]] * 2
    assert report("0.4", {"get": unchanged}) == 0
    assert report("0.4", {"put": slower, "get": unchanged}) == 1
    row = "| put | 1,000 | 800 | -20.0% (-20.0% to -20.0%) | 100 | 125 | +25.0% (+25.0% to +25.0%) | slower |"
    assert row in capsys.readouterr().out
