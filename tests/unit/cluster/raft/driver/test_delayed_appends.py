"""Tests that a leader's delayed messages arrive complete and in order, and that those a quorum needs are
not delayed.
"""

import random
from dataclasses import dataclass, field
from typing import cast

from cluster.raft.core import Raft
from cluster.raft.core.progress import Inflights, Progress, ProgressState
from cluster.raft.core.types import Configuration, EntryKind, LogEntry, MessageKind, RaftMessage
from cluster.raft.driver.delayed_appends import BYTES_MAX, EAGER_TICKS, DelayedAppends
from cluster.raft.driver.transport import GroupMessage

DELAY_S = 0.005


@dataclass
class StubLeader:
    """A stub core with only the fields that message delaying reads. It is member 1 of three, with replicating
    followers.
    """

    member_id: int = 1
    configuration: Configuration = field(default_factory=lambda: Configuration(frozenset({1, 2, 3})))
    progress: dict[int, Progress] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for member in (1, 2, 3, 4, 5):
            self.progress[member] = Progress(10, 11, Inflights(10, 1 << 20))
            self.progress[member].state = ProgressState.REPLICATE

    @property
    def core(self) -> Raft:
        return cast(Raft, self)


def append(target: int, index: int, count: int, *, commit: int = 0, term: int = 1, size: int = 1) -> RaftMessage:
    entries = tuple(LogEntry(index + 1 + number, term, EntryKind.COMMAND, bytes(size)) for number in range(count))
    return RaftMessage(MessageKind.APPEND, 1, target, term, index=index, log_term=term, entries=entries, commit=commit)


def test_only_appends_outside_quorum_are_delayed() -> None:
    held = DelayedAppends(DELAY_S)
    leader = StubLeader()
    assert not held.try_delay(1, leader.core, append(3, 10, 1), 0.0)
    assert held.try_delay(1, leader.core, append(2, 10, 1), 0.0)
    leader.progress[2].match = 11
    assert held.try_delay(1, leader.core, append(3, 11, 1), 0.0), "the other one is further along now"
    leader.configuration = Configuration(frozenset({1, 2, 3, 4, 5}))
    for member in (2, 5):
        assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(member, 11, 1), 0.0)
    for member in (3, 4):
        assert DelayedAppends(DELAY_S).try_delay(1, leader.core, append(member, 11, 1), 0.0)


def test_non_voting_or_probed_follower_is_not_in_quorum() -> None:
    leader = StubLeader()
    leader.progress[3].counts = False
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(2, 10, 1), 0.0)
    leader.progress[3].counts = True
    leader.progress[3].state = ProgressState.PROBE
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(2, 10, 1), 0.0)
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(3, 10, 1), 0.0), "a probe does not wait"


def test_learners_are_delayed_but_joint_voters_are_not() -> None:
    leader = StubLeader()
    leader.configuration = Configuration(frozenset({1, 2}), learners=frozenset({3}))
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(2, 10, 1), 0.0)
    assert DelayedAppends(DELAY_S).try_delay(1, leader.core, append(3, 10, 1), 0.0)
    leader.configuration = Configuration(frozenset({1, 2, 3}), voters_outgoing=frozenset({1, 2, 4}))
    for member in (2, 3, 4):
        assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(member, 10, 1), 0.0)


def test_leader_being_removed_delays_no_follower() -> None:
    leader = StubLeader(configuration=Configuration(frozenset({2, 3})))
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(2, 10, 1), 0.0)
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(3, 10, 1), 0.0)


def test_forwarding_follower_is_temporarily_not_delayed() -> None:
    held = DelayedAppends(DELAY_S)
    leader = StubLeader()
    for kind in (MessageKind.PROPOSE, MessageKind.READ_INDEX):
        held.on_message(leader.core, RaftMessage(kind, 2, 1))
        assert not held.try_delay(1, leader.core, append(2, 10, 1), 0.0)
        held.advance_ticks(EAGER_TICKS)
        assert held.try_delay(1, leader.core, append(2, 10, 1), 0.0)
        held.merge_with_delayed(2, ())
    held.on_message(leader.core, RaftMessage(MessageKind.APPEND_REPLY, 2, 1))
    held.on_message(leader.core, RaftMessage(MessageKind.PROPOSE, 99, 1))
    assert held.try_delay(1, leader.core, append(2, 10, 1), 0.0)


def test_removed_member_is_not_delayed() -> None:
    leader = StubLeader()
    del leader.progress[3]
    assert not DelayedAppends(DELAY_S).try_delay(1, leader.core, append(3, 10, 0, commit=10), 0.0)


def test_commit_update_is_piggybacked_on_next_append() -> None:
    held = DelayedAppends(DELAY_S)
    leader = StubLeader()
    assert held.try_delay(1, leader.core, append(3, 10, 0, commit=10), 1.0)
    assert held.next_due_s == 1.0 + DELAY_S
    entries = append(3, 10, 2, commit=9)
    batch = held.merge_with_delayed(3, [GroupMessage(1, entries)])
    assert batch == [GroupMessage(1, append(3, 10, 2, commit=10))]
    assert held.next_due_s is None


def test_only_due_messages_are_released() -> None:
    held = DelayedAppends(DELAY_S)
    leader = StubLeader()
    held.try_delay(1, leader.core, append(3, 10, 0, commit=8), 1.0)
    held.try_delay(1, leader.core, append(2, 10, 1), 1.001)
    assert held.take_due(1.0) == {}
    assert held.take_due(1.0 + DELAY_S) == {3: [GroupMessage(1, append(3, 10, 0, commit=8))]}
    assert held.next_due_s == 1.001 + DELAY_S
    assert list(held.take_due(2.0)) == [2]


def test_unmergeable_messages_keep_their_order() -> None:
    held = DelayedAppends(DELAY_S)
    leader = StubLeader()
    assert held.try_delay(1, leader.core, append(2, 10, 1), 0.0)
    again = append(2, 10, 2)
    assert not held.try_delay(1, leader.core, again, 0.0), "sent once more, as after a loss"
    assert held.merge_with_delayed(2, [GroupMessage(1, again)]) == [
        GroupMessage(1, append(2, 10, 1)),
        GroupMessage(1, again),
    ]
    assert held.try_delay(1, leader.core, append(2, 10, 1), 0.0)
    newer = append(2, 11, 1, term=2)
    assert not held.try_delay(1, leader.core, newer, 0.0), "another term"
    other = RaftMessage(MessageKind.HEARTBEAT, 1, 2, 1)
    assert held.merge_with_delayed(2, [GroupMessage(2, other)]) == [
        GroupMessage(1, append(2, 10, 1)),
        GroupMessage(2, other),
    ]


def test_messages_over_byte_limit_are_not_delayed() -> None:
    held = DelayedAppends(DELAY_S)
    leader = StubLeader()
    assert not held.try_delay(1, leader.core, append(2, 10, 1, size=BYTES_MAX + 1), 0.0)
    assert held.try_delay(1, leader.core, append(2, 10, 1, size=BYTES_MAX), 0.0)
    assert not held.try_delay(1, leader.core, append(2, 11, 1), 0.0)


def test_zero_delay_disables_holding() -> None:
    assert not DelayedAppends(0.0).try_delay(1, StubLeader().core, append(2, 10, 1), 0.0)


def test_delaying_loses_no_entries_or_commits() -> None:
    for seed in range(50):
        source = random.Random(seed)
        held = DelayedAppends(DELAY_S)
        leader = StubLeader()
        last = {2: 10, 3: 10}
        sent = {2: 10, 3: 10}
        commit = 0
        heard = {2: 0, 3: 0}
        now_s = 0.0

        def deliver(batch: list[GroupMessage], sent: dict[int, int] = sent, heard: dict[int, int] = heard) -> None:
            for _, message in batch:
                assert message.index <= sent[message.target], "a gap"
                assert [entry.index for entry in message.entries] == [
                    *range(message.index + 1, message.index + 1 + len(message.entries))
                ]
                sent[message.target] = max(sent[message.target], message.index + len(message.entries))
                heard[message.target] = max(heard[message.target], message.commit)

        for _ in range(60):
            now_s += source.choice((0.0, 0.001, 0.007))
            target = source.choice((2, 3))
            count = source.randrange(4)
            commit = max(commit, min(last.values()) - source.randrange(3))
            message = append(target, last[target], count, commit=commit)
            last[target] += count
            leader.progress[target].match = source.randint(leader.progress[target].match, last[target])
            if not held.try_delay(1, leader.core, message, now_s):
                deliver(held.merge_with_delayed(target, [GroupMessage(1, message)]))
            for batch in held.take_due(now_s).values():
                deliver(batch)
        for batch in held.take_due(now_s + 1).values():
            deliver(batch)
        assert sent == last
        assert max(heard.values()) == commit
