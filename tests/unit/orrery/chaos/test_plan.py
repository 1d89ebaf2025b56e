"""The fault plan: kinds of faults, their order and their targets."""

import random
from itertools import islice

from orrery.chaos.command import FAULTS as OFFERED
from orrery.chaos.plan import DESTRUCTIVE_FAULTS, FAULTS, Step, choose_targets, fault_rounds, fault_schedule

NAMED_ONLY = ("kill-leader", "restarts")


def test_cli_choices_match_defined_faults() -> None:
    assert tuple(name for name in FAULTS if name not in NAMED_ONLY) == OFFERED


def test_plan_covers_every_fault_and_service() -> None:
    drawn = list(islice(fault_schedule(["kv", "lock"], ["kill", "pause", "restart"], random.Random(1)), 6))
    assert set(drawn) == {(fault, service) for fault in ("kill", "pause", "restart") for service in ("kv", "lock")}
    assert {fault for fault, _ in drawn[:3]} == {"kill", "pause", "restart"}, "a short run sees each fault"
    assert drawn == list(islice(fault_schedule(["kv", "lock"], ["kill", "pause", "restart"], random.Random(1)), 6))


def test_leaders_are_hit_more_often() -> None:
    nodes = ["kv-1", "kv-2", "kv-3"]
    source = random.Random(1)
    hit = [choose_targets(nodes, ["kv-2", "broker-1"], FAULTS["kill"], source) for _ in range(100)]
    assert all(len(each) == 1 for each in hit)
    assert 55 < hit.count(["kv-2"]) < 80
    assert {each[0] for each in hit} == set(nodes)
    assert {choose_targets(nodes, ["kv-2"], FAULTS["kill-leader"], source)[0] for _ in range(20)} == {"kv-2"}
    assert choose_targets(nodes, ["kv-2"], FAULTS["kill-all"], source) == nodes
    assert choose_targets(nodes, ["kv-2"], DESTRUCTIVE_FAULTS["lose-disk"], source) == ["kv-1"]


def test_rounds_without_a_lease_follow_the_schedule() -> None:
    rounds = islice(fault_rounds(["lock"], OFFERED, {}, random.Random(1)), 3)
    pairs = islice(fault_schedule(["lock"], OFFERED, random.Random(1)), 3 * len(OFFERED))
    assert [step for steps in rounds for step in steps] == [Step(*pair, 5.0, hits_leader=False) for pair in pairs]


def test_each_round_outlasts_the_lease_of_the_leader_and_stops_its_dependency() -> None:
    for steps in islice(fault_rounds(["lock"], OFFERED, {"lock": 30.0}, random.Random(1)), 2):
        assert set(steps[len(OFFERED) :]) == {
            *(Step(name, "lock", 32.0, hits_leader=True) for name in ("kill", "pause", "partition", "restart")),
            Step("kill-all", "kv", 32.0),
        }
    assert next(fault_rounds(["kv"], ["one-way"], {"kv": 30.0}, random.Random(1))) == [Step("one-way", "kv")]
