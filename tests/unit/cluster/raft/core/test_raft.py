"""Tests of edge cases in the Raft core's public API that the scenarios and the explorer do not cover."""

import pytest
from msgspec.structs import replace

from cluster.raft.core import (
    ChangeKind,
    ConfigurationChange,
    DropReason,
    MemberChange,
    MemoryLog,
    ProposalDropped,
    Raft,
    RaftConfig,
    ReadDropped,
)
from cluster.raft.core.progress import ProgressState
from cluster.raft.core.raft import ENTRIES_AHEAD_MAX, TERMS_AHEAD_MAX
from cluster.raft.core.types import (
    Configuration,
    EntryKind,
    HardState,
    LogEntry,
    MessageKind,
    RaftMessage,
    Role,
    SnapshotMeta,
)
from tests.unit.cluster.raft.core.testing.network import Network

THREE = Configuration(frozenset({1, 2, 3}))


def lowest(low: int, high: int) -> int:
    return low


def raft(**settings: int) -> Raft:
    config = RaftConfig(1, **settings)  # type: ignore[arg-type]
    return Raft(config, MemoryLog(SnapshotMeta(0, 0, THREE)), HardState(), THREE, 0, lowest)


def network_with_leader(**settings: int) -> Network:
    configs = [RaftConfig(member, **settings) for member in (1, 2, 3)]  # type: ignore[arg-type]
    network = Network(configs, THREE, lowest)
    network.members[1].raft.campaign()
    network.run_until_idle()
    assert network.members[1].raft.role is Role.LEADER
    return network


def test_readys_are_persisted_in_order() -> None:
    one = raft(election_ticks=2)
    for _ in range(2):
        one.tick()
    first = one.ready()
    second = one.ready()
    with pytest.raises(ValueError, match="the next one is 1"):
        one.report_persisted(second)
    one.report_persisted(first)
    one.report_persisted(second)
    with pytest.raises(ValueError, match="None"):
        one.report_persisted(second)


def test_delayed_election_waits_one_extra_timeout() -> None:
    one = raft(election_ticks=2)
    for role in (Role.FOLLOWER, Role.FOLLOWER, Role.FOLLOWER, Role.PRE_CANDIDATE):
        one.tick(delay_election=True)
        assert one.role is role


def test_idle_member_has_no_ready() -> None:
    assert not raft().has_ready()
    network = network_with_leader()
    assert not any(member.raft.has_ready() for member in network.members.values())


def test_proposals_are_batched_into_one_append_per_follower() -> None:
    network = network_with_leader()
    leader = network.members[1].raft
    for number in range(5):
        leader.propose([b"%d" % number, b"x"])
    ready = leader.ready()
    appends = [message for message in ready.messages if message.kind is MessageKind.APPEND]
    assert [(message.target, len(message.entries)) for message in appends] == [(2, 10), (3, 10)]


def test_reads_are_batched_into_one_heartbeat_round() -> None:
    network = network_with_leader()
    leader = network.members[1].raft
    for number in range(5):
        leader.read_index(b"%d" % number)
    ready = leader.ready()
    assert [message.kind for message in ready.messages] == [MessageKind.HEARTBEAT] * 2


def responses_to_follower_read(network: Network, **changes: int) -> set[MessageKind]:
    follower = network.members[2].raft
    leader = network.members[1].raft
    follower.read_index(b"r")
    (request,) = follower.ready().messages
    leader.step(replace(request, **changes))
    return {message.kind for message in leader.ready().messages}


def test_follower_that_completes_the_quorum_confirms_its_own_read() -> None:
    assert responses_to_follower_read(network_with_leader()) == {MessageKind.READ_INDEX_REPLY}


@pytest.mark.parametrize(
    "changes", [{"log_term": 0}, {"log_term": 2}, {"log_id": 7}, {"commit": 0}, {"source": 9}], ids=str
)
def test_read_that_does_not_match_the_leader_needs_a_heartbeat_round(changes: dict[str, int]) -> None:
    assert responses_to_follower_read(network_with_leader(), **changes) == {MessageKind.HEARTBEAT}


@pytest.mark.parametrize(
    "configuration",
    [
        Configuration(frozenset({1, 2, 3, 4})),
        Configuration(frozenset({1, 3}), learners=frozenset({2})),
        Configuration(frozenset({1, 2, 3}), voters_outgoing=frozenset({1, 3, 4})),
    ],
    ids=["four voters", "learner", "joint"],
)
def test_follower_read_without_a_quorum_needs_a_heartbeat_round(configuration: Configuration) -> None:
    members = configuration.voters | configuration.voters_outgoing | configuration.learners
    network = Network(map(RaftConfig, members), configuration, lowest)
    network.members[1].raft.campaign()
    network.run_until_idle()
    assert responses_to_follower_read(network) == {MessageKind.HEARTBEAT}


def test_requests_are_dropped_without_leader() -> None:
    one = raft()
    with pytest.raises(ProposalDropped) as proposal:
        one.propose([b"a"])
    assert proposal.value.reason is DropReason.NO_LEADER
    with pytest.raises(ReadDropped):
        one.read_index(b"r")
    with pytest.raises(ProposalDropped) as change:
        one.propose_configuration(ConfigurationChange())
    assert change.value.reason is DropReason.NOT_LEADER


def test_too_many_reads_are_refused() -> None:
    leader = network_with_leader(pending_reads_max=2).members[1].raft
    leader.read_index(b"1")
    leader.read_index(b"2")
    with pytest.raises(ReadDropped):
        leader.read_index(b"3")


def test_only_one_configuration_change_may_be_pending() -> None:
    network = network_with_leader()
    leader = network.members[1].raft
    change = ConfigurationChange((MemberChange(ChangeKind.ADD_LEARNER, 4),))
    leader.propose_configuration(change)
    with pytest.raises(ProposalDropped) as refused:
        leader.propose_configuration(change)
    assert refused.value.reason is DropReason.CONFIGURATION_PENDING
    network.run_until_idle()
    assert all(member.raft.configuration.learners == {4} for member in network.members.values())


def test_non_member_and_out_of_range_replies_are_ignored() -> None:
    network = network_with_leader()
    leader = network.members[1].raft
    before = leader.describe()
    leader.step(RaftMessage(MessageKind.APPEND_REPLY, 9, 1, leader.term, index=1))
    leader.step(RaftMessage(MessageKind.HEARTBEAT_REPLY, 9, 1, leader.term, context=b"12345678"))
    leader.step(RaftMessage(MessageKind.APPEND_REPLY, 2, 1, leader.term, index=1 << 60))
    assert leader.describe() == before
    assert not leader.has_ready()


def test_malformed_configuration_change_is_ignored() -> None:
    assert raft().apply_configuration(LogEntry(1, 1, EntryKind.CONFIGURATION, b"??")) == THREE


def test_an_unreachable_member_is_probed() -> None:
    network = network_with_leader()
    leader = network.members[1].raft
    leader.report_unreachable(2)
    assert leader.progress[2].state is ProgressState.PROBE
    leader.propose([b"a"])
    network.run_until_idle()
    assert leader.progress[2].describe() == "replicate match=2 next=3"


def test_a_log_that_lost_committed_entries_does_not_start() -> None:
    with pytest.raises(ValueError, match="lost"):
        Raft(RaftConfig(1), MemoryLog(), HardState(1, 0, 5), THREE, 0, lowest)


@pytest.mark.parametrize(
    ("field", "value"),
    [("election_ticks", 1), ("heartbeat_ticks", 0), ("inflight_messages_max", 0), ("inflight_bytes_max", 10)],
)
def test_invalid_setting_is_named_in_error(field: str, value: int) -> None:
    with pytest.raises(ValueError, match=field):
        RaftConfig(1, **{field: value})  # type: ignore[arg-type]
    with pytest.raises(ValueError, match="member_id"):
        RaftConfig(0)


@pytest.mark.parametrize(
    "kind", [MessageKind.HEARTBEAT, MessageKind.VOTE, MessageKind.PRE_VOTE, MessageKind.APPEND_REPLY]
)
def test_implausibly_high_term_is_ignored(kind: MessageKind) -> None:
    one = raft()
    one.step(RaftMessage(kind, 2, 1, TERMS_AHEAD_MAX + 1))
    assert (one.term, one.has_ready()) == (0, False)
    one.step(RaftMessage(MessageKind.HEARTBEAT, 2, 1, TERMS_AHEAD_MAX))
    assert one.term == TERMS_AHEAD_MAX, "who was away for long must be able to come back"


def test_implausible_snapshots_are_not_accepted() -> None:
    one = raft()
    one.step(RaftMessage(MessageKind.HEARTBEAT, 2, 1, 5))

    def expects(index: int = 100, term: int = 5, of: int = 5, configuration: Configuration = THREE) -> bool:
        meta = SnapshotMeta(index, of, configuration)
        return one.would_accept_snapshot(RaftMessage(MessageKind.SNAPSHOT, 2, 1, term, snapshot=meta))

    assert expects()
    assert expects(index=ENTRIES_AHEAD_MAX, term=TERMS_AHEAD_MAX + 5)
    assert not expects(index=ENTRIES_AHEAD_MAX + 1)
    assert not expects(term=TERMS_AHEAD_MAX + 6)
    assert not expects(term=4, of=4), "its sender leads no more"
    assert not expects(of=6)
    assert not expects(configuration=Configuration())
