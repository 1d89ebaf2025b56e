"""Tests of quorum calculations against etcd-io/raft's data-driven cases and a brute-force reference."""

import itertools
import os
from collections.abc import Collection, Mapping
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.raft.core import quorum
from cluster.raft.core.quorum import VoteResult
from tests.unit.cluster.raft.core.testing.datadriven import Case, parse

REPOSITORY = Path(__file__).resolve().parents[5]
PEERS = Path(os.environ.get("ORRERY_PEERS", str(REPOSITORY.parent / "shared" / "peers")))
CASES = PEERS / "etcd-raft" / "quorum" / "testdata"
FILES = ("majority_commit.txt", "joint_commit.txt", "majority_vote.txt", "joint_vote.txt")
NAMES = {VoteResult.WON: "VoteWon", VoteResult.LOST: "VoteLost", VoteResult.PENDING: "VotePending"}


def describe(voters: Collection[int], acknowledged: Mapping[int, int]) -> str:
    """Draws a bar per voter, whose length is the number of voters with a lower index. `?` marks a missing
    acknowledgement.
    """
    if not voters:
        return "<empty majority quorum>"
    width = len(voters)
    ordered = sorted(voters, key=lambda voter: (acknowledged.get(voter, 0), voter))
    bars: dict[int, int] = {}
    for place, voter in enumerate(ordered):
        behind = ordered[place - 1] if place else None
        same = behind is not None and acknowledged.get(behind, 0) == acknowledged.get(voter, 0)
        bars[voter] = bars[behind] if same and behind is not None else place
    lines = [" " * width + "    idx"]
    for voter in sorted(voters):
        index = acknowledged.get(voter)
        bar = "?" + " " * width if index is None else "x" * bars[voter] + ">" + " " * (width - bars[voter])
        lines.append(f"{bar} {index or 0:5d}    (id={voter})")
    return "\n".join(lines)


def ids(case: Case, key: str) -> list[int]:
    return [int(value) for value in case.arguments.get(key, ()) if value != "zero"]


def values_by_member(case: Case, key: str) -> dict[int, str]:
    everyone = list(dict.fromkeys(ids(case, "cfg") + ids(case, "cfgj")))
    given_answers = case.arguments.get(key, ())
    assert len(given_answers) == len(everyone), f"line {case.line}: {given_answers} for {everyone}"
    return {member: value for member, value in zip(everyone, given_answers, strict=True) if value != "_"}


def committed(case: Case) -> str:
    voters = ids(case, "cfg")
    outgoing = ids(case, "cfgj")
    indexes = {member: int(value) for member, value in values_by_member(case, "idx").items()}
    index = quorum.committed_index(voters, outgoing, indexes)
    assert quorum.committed_index(outgoing, voters, indexes) == index
    if "cfgj" not in case.arguments:
        assert quorum.committed_index(voters, voters, indexes) == index
    drawing = describe({*voters, *outgoing}, indexes)
    text = "∞" if index == quorum.INDEX_UNBOUNDED else str(index)
    return f"{drawing}{'' if not voters and not outgoing else chr(10)}{text}"


def vote(case: Case) -> str:
    voters = ids(case, "cfg")
    outgoing = ids(case, "cfgj")
    votes = {member: value == "y" for member, value in values_by_member(case, "votes").items()}
    result = quorum.vote_result(voters, outgoing, votes)
    assert quorum.vote_result(outgoing, voters, votes) is result
    return NAMES[result]


@pytest.mark.skipif(not CASES.is_dir(), reason="etcd-io/raft's quorum cases are not on this machine (ORRERY_PEERS)")
@pytest.mark.parametrize("name", FILES)
def test_etcd_cases(name: str) -> None:
    commands = {"committed": committed, "vote": vote}
    cases = list(parse((CASES / name).read_text(encoding="utf-8")))
    assert len(cases) >= 10
    for case in cases:
        assert commands[case.command](case) == case.expected, f"{name}:{case.line}"


voters_sets = st.frozensets(st.integers(1, 7), max_size=5)


@given(voters_sets, voters_sets, st.dictionaries(st.integers(1, 7), st.integers(0, 4)))
def test_committed_index_is_the_highest_that_both_majorities_hold(
    voters: frozenset[int], outgoing: frozenset[int], acknowledged: dict[int, int]
) -> None:
    def holds(half: frozenset[int], index: int) -> bool:
        return not half or sum(acknowledged.get(member, 0) >= index for member in half) > len(half) // 2

    index = quorum.committed_index(voters, outgoing, acknowledged)
    if not voters and not outgoing:
        assert index == quorum.INDEX_UNBOUNDED
        return
    assert holds(voters, index)
    assert holds(outgoing, index)
    assert not (holds(voters, index + 1) and holds(outgoing, index + 1))


@given(voters_sets, voters_sets, st.dictionaries(st.integers(1, 7), st.booleans()))
def test_vote_is_decided_when_missing_votes_cannot_change_it(
    voters: frozenset[int], outgoing: frozenset[int], votes: dict[int, bool]
) -> None:
    def wins(final: dict[int, bool]) -> bool:
        halves = [half for half in (voters, outgoing) if half]
        return all(sum(final[member] for member in half) > len(half) // 2 for half in halves)

    everyone = sorted(voters | outgoing)
    missing = [member for member in everyone if member not in votes]
    outcomes = {
        wins({**votes, **dict(zip(missing, choice, strict=True))})
        for choice in itertools.product((True, False), repeat=len(missing))
    }
    result = quorum.vote_result(voters, outgoing, votes)
    if outcomes == {True}:
        assert result is VoteResult.WON
    elif outcomes == {False}:
        # If only the two halves combined make a joint vote unwinnable, it stays pending until one half is lost.
        assert result is VoteResult.LOST or (voters and outgoing and result is VoteResult.PENDING)
    else:
        assert result is VoteResult.PENDING


def test_empty_configuration_commits_and_wins_everything() -> None:
    assert quorum.committed_index((), (), {}) == quorum.INDEX_UNBOUNDED
    assert quorum.vote_result((), (), {}) is VoteResult.WON


def test_missing_acknowledgement_counts_as_zero() -> None:
    assert quorum.committed_index({1, 2, 3}, (), {1: 9}) == 0
    assert quorum.committed_index({1, 2, 3}, (), {1: 9, 3: 4}) == 4
    assert quorum.committed_index({1, 2, 3, 4}, (), {1: 9, 3: 4, 4: 8}) == 4


def test_votes_of_non_members_are_ignored() -> None:
    assert quorum.vote_result({1, 2, 3}, (), {7: True, 8: True, 1: True}) is VoteResult.PENDING


def test_describe_draws_a_bar_per_voter() -> None:
    assert describe({1, 2, 3}, {1: 10, 2: 20}).split("\n") == [
        "       idx",
        "x>      10    (id=1)",
        "xx>     20    (id=2)",
        "?        0    (id=3)",
    ]
