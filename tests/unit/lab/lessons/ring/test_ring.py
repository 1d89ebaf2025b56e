"""The checker accepts other correct answers and rejects other wrong ones, and the solution runs in the gateway."""

import re
from pathlib import Path

import pytest

from lab.learn.check import check_stage, solution_source
from lab.learn.lesson import find_lessons
from lab.learn.loader import Source
from tests.unit.lab.lessons.gateway_recipe import run_recipe

pytestmark = pytest.mark.slow

LESSON = find_lessons()["ring"]

OWNER_BY_DISTANCE = """
def owner(ring, position):
    return min(ring, key=lambda point: (point[0] - position) % RING_SIZE)[1]
"""
POINTS_FROM_A_SEEDED_GENERATOR = """
import random
def build_ring(counts):
    points = []
    for server, count in counts.items():
        generator = random.Random(server)
        points += [(generator.randrange(RING_SIZE), server) for _ in range(count)]
    return tuple(sorted(points))
"""
FEWER_POINTS = """
def point_counts(weights):
    return {server: 100 * weight for server, weight in weights.items()}
"""
LIST_BY_REMOVING_OWNERS = """
def preference_list(ring, position, length):
    if not ring or not length:
        return []
    first = owner(ring, position)
    return [first, *preference_list([point for point in ring if point[1] != first], position, length - 1)]
"""
CAPACITY_WITHOUT_ROUNDING = """
def choose_server(preferences, loads):
    for server in preferences:
        if 4 * loads[server] * len(loads) < 5 * (sum(loads.values()) + 1):
            return server
"""


def problem(stage: int, text: str) -> str:
    return check_stage(LESSON, Source("ring.py", text), stage).problem


@pytest.mark.parametrize(
    ("stage", "answer"),
    [
        pytest.param(1, OWNER_BY_DISTANCE, id="distance"),
        pytest.param(2, POINTS_FROM_A_SEEDED_GENERATOR, id="generator"),
        pytest.param(3, FEWER_POINTS, id="fewer-points"),
        pytest.param(4, LIST_BY_REMOVING_OWNERS, id="recursion"),
        pytest.param(5, CAPACITY_WITHOUT_ROUNDING, id="integers"),
    ],
)
def test_other_correct_answer_passes(stage: int, answer: str) -> None:
    assert problem(stage, solution_source(LESSON).text + answer) == ""


@pytest.mark.parametrize(
    ("stage", "old", "new", "rule"),
    [
        (1, "return server\n", "return index\n", "result"),
        (1, "ring[index % len(ring)]", "ring[index - 1]", "ownership"),
        (2, "return sorted(points)", "return points", "result"),
        (2, "return sorted(points)", "return points.sort()", "result"),
        (2, "range(count)", "range(POINTS_PER_WEIGHT)", "result"),
        (2, "#{number}", "#{number}/{count}", "minimal movement"),
        (2, "#{number}", "#{number}/{len(counts)}", "minimal movement"),
        (2, "{server}#{number}", "{number}", "distinct points"),
        (3, "weight * POINTS_PER_WEIGHT", "weight / 2", "result"),
        (3, "weight * POINTS_PER_WEIGHT", "(weight + 1) * POINTS_PER_WEIGHT", "balance"),
        (4, "return servers", "return set(servers)", "result"),
        (4, "start + offset", "start - offset", "failover"),
        (4, "start = bisect.bisect_left", "start = bisect.bisect_right", "failover"),
        (5, "return next(", "next(", "liveness"),
        (5, "math.ceil(LOAD_FACTOR * requests", "math.ceil(requests", "affinity"),
        (5, "math.ceil(", "1 + math.floor(", "bounded load"),
    ],
)
def test_other_wrong_answer_fails(stage: int, old: str, new: str, rule: str) -> None:
    solution = solution_source(LESSON).text
    assert solution.count(old) == 1
    assert problem(stage, solution.replace(old, new)).startswith(f"{rule}:")


@pytest.mark.rotating
def test_only_the_keys_of_a_stopped_server_move(tmp_path: Path) -> None:
    output = run_recipe("ring", tmp_path)
    (stopped,) = re.findall(r"(\w) has stopped", output)
    pairs = re.findall(r"(\d+) (\w)\t(\w)", output)
    assert sum(int(count) for count, _, _ in pairs) == 100
    moves = {(old, new) for _, old, new in pairs if old != new}
    assert moves == {(stopped, other) for other in "ABCD" if other != stopped}
    assert "ring.py chose a server" in output
