"""Tests of the join protocol: exhaustive checks of its quorum sizes, and individual requests and replies.

The scenarios `first_start` and `lost_*` test the protocol end to end, and `test_explorer` tests it under random faults.
"""

from itertools import combinations, product

import pytest

from cluster.raft.core import LOG_ID_CLOCK_SHIFT, JoinQuorum, MemoryLog, Raft, RaftConfig, Safeguards
from cluster.raft.core.join import JoinReply, JoinRound
from cluster.raft.core.recovery import RETRY_TICKS_MIN
from cluster.raft.core.types import (
    Configuration,
    EntryKind,
    HardState,
    JoinReplyKind,
    LogEntry,
    MessageKind,
    RaftMessage,
    RecoveryStage,
    RecoveryState,
    SnapshotMeta,
)

THREE = Configuration(frozenset({1, 2, 3}))
LOG_ID = 5 << LOG_ID_CLOCK_SHIFT


def joining_raft(
    *, known: tuple[tuple[int, int], ...] = (), complete: bool = True, stage: RecoveryStage = RecoveryStage.JOINING
) -> Raft:
    standing = RecoveryState(stage, LOG_ID, complete, known)
    log = MemoryLog(SnapshotMeta(0, 0, THREE))
    return Raft(RaftConfig(1), log, HardState(), THREE, 0, lambda low, high: low, standing)


def stage_of(raft: Raft) -> RecoveryStage:
    return raft.recovery_state.stage


def drain_messages(raft: Raft) -> list[RaftMessage]:
    """Persists all pending Readys and returns their messages."""
    messages: list[RaftMessage] = []
    while raft.has_ready():
        ready = raft.ready()
        raft.report_persisted(ready)
        messages += ready.messages + ready.messages_after_persist
    return messages


def join_reply(
    source: int, context: bytes, statement: JoinReplyKind, *, log_id: int = 7, known: int = 0
) -> RaftMessage:
    return RaftMessage(
        MessageKind.JOIN_REPLY, source, 1, index=statement, reject_hint=known, context=context, log_id=log_id
    )


def join_context(raft: Raft) -> bytes:
    """Returns the context of the latest JOIN request."""
    (context,) = {message.context for message in drain_messages(raft) if message.kind is MessageKind.JOIN}
    return context


@pytest.mark.parametrize("voters", range(2, 7))
def test_former_participant_is_never_classified_as_new(voters: int) -> None:
    """Covers every set of members that recorded the earlier log, and every subset that has since lost its record,
    whether it has recovered, is aware of the loss or is not yet aware.
    """
    witnesses = JoinQuorum.for_voters(voters)
    others = range(witnesses.others)
    for registrars in combinations(others, witnesses.registrars):
        for lost_count in range(max(1, witnesses.spares)):
            for lost in combinations(others, lost_count):
                intact = [other for other in registrars if other not in lost]
                for aware, recovered in product(range(lost_count + 1), range(len(intact) + 1)):
                    inquiry = JoinRound(list(others))
                    for other in others:
                        if other in intact[recovered:]:
                            continue  # Its reply, OTHER, would end the round; here it arrives too late.
                        statement = JoinReplyKind.BLANK if other in intact else JoinReplyKind.VOUCHED
                        inquiry.replies[other] = JoinReply(
                            JoinReplyKind.LOST if other in lost[:aware] else statement, 1
                        )
                    assert not inquiry.proves_new_member(inquiry.replies)


@pytest.mark.parametrize("voters", range(2, 8))
def test_new_member_needs_only_join_quorum(voters: int) -> None:
    witnesses = JoinQuorum.for_voters(voters)
    inquiry = JoinRound(list(range(witnesses.others)))
    for other in range(witnesses.registrars):
        assert not inquiry.proves_new_member(inquiry.replies)
        inquiry.replies[other] = JoinReply(JoinReplyKind.VOUCHED, 1)
    assert inquiry.proves_new_member(inquiry.replies)
    assert not inquiry.is_quorum_impossible


def test_join_quorum_sizes() -> None:
    assert {voters: JoinQuorum.for_voters(voters).registrars for voters in range(1, 8)} == {
        1: 0, 2: 1, 3: 2, 4: 2, 5: 3, 6: 4, 7: 5,
    }  # fmt: skip


def test_join_requires_second_confirming_round() -> None:
    raft = joining_raft()
    first = join_context(raft)
    for source in (2, 3):
        raft.step(join_reply(source, first, JoinReplyKind.VOUCHED))
    second = join_context(raft)
    assert second != first
    raft.step(join_reply(2, first, JoinReplyKind.VOUCHED))
    raft.step(join_reply(2, second, JoinReplyKind.VOUCHED))
    assert stage_of(raft) is RecoveryStage.JOINING
    # Member 3 has a new log id, which invalidates its earlier reply, but member 2 alone is sufficient.
    raft.step(join_reply(3, second, JoinReplyKind.VOUCHED, log_id=8))
    assert stage_of(raft) is RecoveryStage.SETTLED
    assert raft.recovery_state.complete


def test_changed_log_ids_require_another_round() -> None:
    raft = joining_raft()
    first = join_context(raft)
    for source in (2, 3):
        raft.step(join_reply(source, first, JoinReplyKind.VOUCHED))
    second = join_context(raft)
    for source in (2, 3):
        raft.step(join_reply(source, second, JoinReplyKind.VOUCHED, log_id=8))
    assert stage_of(raft) is RecoveryStage.JOINING
    third = join_context(raft)
    for source in (2, 3):
        raft.step(join_reply(source, third, JoinReplyKind.VOUCHED, log_id=8))
    assert stage_of(raft) is RecoveryStage.SETTLED


def test_reply_with_other_log_id_starts_recovery() -> None:
    raft = joining_raft()
    known = 99 << LOG_ID_CLOCK_SHIFT
    raft.step(join_reply(2, join_context(raft), JoinReplyKind.OTHER, known=known))
    assert stage_of(raft) is RecoveryStage.RECOVERING
    assert not raft.recovery_state.complete
    assert raft.recovery_state.log_id > known
    assert {message.kind for message in drain_messages(raft)} == {MessageKind.RECOVER}


def test_two_empty_members_do_not_outvote_a_rebuilt_survivor() -> None:
    raft = joining_raft()
    context = join_context(raft)
    raft.step(join_reply(2, context, JoinReplyKind.VOUCHED))
    raft.step(join_reply(3, context, JoinReplyKind.BLANK))
    assert stage_of(raft) is RecoveryStage.RECOVERING


@pytest.mark.parametrize("voters", range(3, 8))
def test_a_blank_reply_starts_recovery_only_after_the_log_is_registered(voters: int) -> None:
    members = Configuration(frozenset(range(1, voters + 1)))
    for later in (JoinReplyKind.VOUCHED, JoinReplyKind.BLANK, JoinReplyKind.LOST):
        log = MemoryLog(SnapshotMeta(0, 0, members))
        standing = RecoveryState(RecoveryStage.JOINING, LOG_ID, True)
        raft = Raft(RaftConfig(1), log, HardState(), members, 0, lambda low, high: low, standing)
        context = join_context(raft)
        for number in range(JoinQuorum.for_voters(voters).registrars):
            assert stage_of(raft) is RecoveryStage.JOINING
            raft.step(join_reply(2 + number, context, later if number else JoinReplyKind.BLANK))
        assert stage_of(raft) is RecoveryStage.RECOVERING


@pytest.mark.parametrize("statement", [JoinReplyKind.BLANK, JoinReplyKind.LOST])
def test_replies_without_a_voucher_start_recovery(statement: JoinReplyKind) -> None:
    raft = joining_raft()
    context = join_context(raft)
    raft.step(join_reply(2, context, statement))
    assert stage_of(raft) is RecoveryStage.JOINING
    raft.step(join_reply(3, context, statement))
    assert stage_of(raft) is RecoveryStage.RECOVERING


def test_configuration_change_during_join_starts_recovery() -> None:
    raft = joining_raft()
    drain_messages(raft)
    present = SnapshotMeta(5, 1, Configuration(frozenset({1, 2, 4})))
    raft.step(RaftMessage(MessageKind.SNAPSHOT, 4, 1, 1, snapshot=present))
    asked = {message.target for message in drain_messages(raft) if message.kind is MessageKind.RECOVER}
    assert (stage_of(raft), asked) == (RecoveryStage.RECOVERING, {2, 4})


def rebuilt_raft(voters: int, *, is_initial_member: bool = True) -> tuple[Raft, list[RaftMessage]]:
    """Returns a member that started as RECOVERING and has its committed barrier entry, and the JOINs that it sent."""
    members = Configuration(frozenset(range(1, voters + 1)))
    config = RaftConfig(1, is_initial_member=is_initial_member)
    log = MemoryLog(SnapshotMeta(0, 0, members))
    log.append([LogEntry(1, 1, EntryKind.COMMAND, b"")])
    standing = RecoveryState(RecoveryStage.RECOVERING, LOG_ID)
    raft = Raft(config, log, HardState(1, 1, 1), members, 1, lambda low, high: low, standing)
    raft.step(RaftMessage(MessageKind.RECOVER_REPLY, 2, 1, 1, index=1, context=LOG_ID.to_bytes(8, "big")))
    return raft, [message for message in drain_messages(raft) if message.kind is MessageKind.JOIN]


@pytest.mark.parametrize("voters", range(3, 8))
@pytest.mark.parametrize("statement", JoinReplyKind)
def test_recovery_ends_only_after_the_log_is_registered(voters: int, statement: JoinReplyKind) -> None:
    raft, joins = rebuilt_raft(voters)
    for source in range(2, voters + 1):
        raft.step(join_reply(source, bytes(16), statement))  # A delayed reply to an earlier log.
    raft.step(join_reply(9, joins[0].context, statement))  # Not a voter.
    for join in joins[: JoinQuorum.for_voters(voters).registrars]:
        drain_messages(raft)
        assert "waiting for more members to record its ID" in raft.recovery_status
        raft.step(join_reply(join.target, join.context, statement))
    drain_messages(raft)
    assert stage_of(raft) is RecoveryStage.SETTLED


@pytest.mark.parametrize("voters", [set(), {1, 2, 3}], ids=["added member", "initial member"])
def test_recovering_member_also_asks_a_leader_outside_its_configuration(voters: set[int]) -> None:
    members = Configuration(frozenset(voters))
    log = MemoryLog(SnapshotMeta(0, 0, members))
    standing = RecoveryState(RecoveryStage.RECOVERING, LOG_ID)
    raft = Raft(RaftConfig(1), log, HardState(), members, 0, lambda low, high: low, standing)
    raft.step(RaftMessage(MessageKind.HEARTBEAT, 4, 1, 1))
    for _ in range(RETRY_TICKS_MIN):
        raft.tick()
    assert 4 in {message.target for message in drain_messages(raft) if message.kind is MessageKind.RECOVER}


def test_added_member_recovers_without_registration() -> None:
    raft, joins = rebuilt_raft(7, is_initial_member=False)
    assert (stage_of(raft), joins) == (RecoveryStage.SETTLED, [])


@pytest.mark.parametrize(("current", "asked"), [({1, 2, 3}, {3}), ({1, 2, 4}, {4})])
def test_registration_is_retried_with_the_current_voters(current: set[int], asked: set[int]) -> None:
    raft = joining_raft()
    raft.step(join_reply(2, join_context(raft), JoinReplyKind.OTHER, known=99 << LOG_ID_CLOCK_SHIFT))
    raft.step(
        RaftMessage(MessageKind.SNAPSHOT, 2, 1, 1, snapshot=SnapshotMeta(5, 1, Configuration(frozenset(current))))
    )
    drain_messages(raft)
    for _ in range(RETRY_TICKS_MIN):
        raft.tick()
    assert {message.target for message in drain_messages(raft) if message.kind is MessageKind.JOIN} == asked


@pytest.mark.parametrize(
    ("stage", "complete", "known", "statement"),
    [
        (RecoveryStage.SETTLED, True, (), JoinReplyKind.VOUCHED),
        (RecoveryStage.SETTLED, True, ((2, 70),), JoinReplyKind.VOUCHED),
        (RecoveryStage.SETTLED, True, ((2, 60),), JoinReplyKind.OTHER),
        (RecoveryStage.SETTLED, False, (), JoinReplyKind.BLANK),
        (RecoveryStage.RECOVERING, False, (), JoinReplyKind.LOST),
        (RecoveryStage.JOINING, True, (), JoinReplyKind.VOUCHED),
    ],
)
def test_join_reply_depends_on_recovery_state(
    stage: RecoveryStage, complete: bool, known: tuple[tuple[int, int], ...], statement: JoinReplyKind
) -> None:
    raft = joining_raft(stage=stage, complete=complete, known=known)
    drain_messages(raft)
    raft.step(RaftMessage(MessageKind.JOIN, 2, 1, context=b"question", log_id=70))
    ready = raft.ready()
    # The reply is sent only after the recorded log id is persisted.
    assert (ready.standing is not None) == (not known)
    (reply,) = [message for message in ready.messages_after_persist if message.kind is MessageKind.JOIN_REPLY]
    assert (reply.index, reply.context, reply.reject_hint) == (statement, b"question", 60 if known == ((2, 60),) else 0)
    if statement is not JoinReplyKind.OTHER:
        assert raft.recovery_state.known == ((2, 70),)


def test_join_from_non_member_is_not_recorded() -> None:
    raft = joining_raft(stage=RecoveryStage.SETTLED)
    raft.step(RaftMessage(MessageKind.JOIN, 9, 1, context=b"question", log_id=70))
    (reply,) = drain_messages(raft)
    assert reply.index == JoinReplyKind.OTHER
    assert raft.recovery_state.known == ()


def test_non_voting_member_neither_votes_nor_campaigns() -> None:
    for stage in (RecoveryStage.JOINING, RecoveryStage.RECOVERING):
        raft = joining_raft(stage=stage)
        drain_messages(raft)
        for kind in (MessageKind.PRE_VOTE, MessageKind.VOTE):
            raft.step(RaftMessage(kind, 2, 1, 5, context=b"transfer"))
        raft.step(RaftMessage(MessageKind.TIMEOUT_NOW, 2, 1, 0))
        raft.campaign()
        assert drain_messages(raft) == []
        assert raft.term == 0


def append_reply(index: int, log_id: int, *, withheld: bool = False) -> RaftMessage:
    return RaftMessage(MessageKind.APPEND_REPLY, 2, 1, 1, index=index, log_id=log_id, withheld=withheld)


def test_leader_tracks_progress_per_log_id() -> None:
    log = MemoryLog(SnapshotMeta(0, 0, THREE))
    raft = Raft(RaftConfig(1, pre_vote=False), log, HardState(), THREE, 0, lambda low, high: low)
    raft.campaign()
    drain_messages(raft)
    raft.step(RaftMessage(MessageKind.VOTE_REPLY, 3, 1, 1))
    raft.propose([b"a", b"b", b"c"])
    progress = raft.progress[2]
    raft.step(append_reply(1, 50))
    assert (progress.match, progress.counts) == (1, True)
    # The member lost its log: its earlier acknowledgements are discarded, and new ones do not count.
    raft.step(append_reply(0, 60, withheld=True))
    assert (progress.match, progress.counts, progress.log_id) == (0, False, 60)
    # A delayed acknowledgement from the lost log is ignored.
    raft.step(append_reply(3, 50))
    assert (progress.match, progress.counts, progress.log_id) == (0, False, 60)
    # A member cannot become a voter with a log id that this leader has not seen.
    raft.step(append_reply(3, 70))
    assert (progress.match, progress.counts, progress.log_id) == (0, False, 60)
    raft.step(append_reply(2, 60, withheld=True))
    assert (progress.match, progress.counts) == (2, False)
    raft.step(append_reply(3, 60))
    assert (progress.match, progress.counts) == (3, True)


def test_disabled_safeguard_skips_join_protocol() -> None:
    standing = RecoveryState(RecoveryStage.JOINING, LOG_ID, complete=True)
    config = RaftConfig(1, safeguards=Safeguards(recover_before_voting=False))
    raft = Raft(config, MemoryLog(SnapshotMeta(0, 0, THREE)), HardState(), THREE, 0, lambda low, high: low, standing)
    assert not raft.has_ready()
    assert raft.recovery_status == ""
