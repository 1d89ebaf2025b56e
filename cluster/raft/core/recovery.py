"""Lets a member that lost its log rejoin under the same ID without violating Raft's safety.

A member with an empty log may have had an earlier one, with votes and acknowledgements that other members still rely
on. Until it is SETTLED it is non-voting (`withheld`): it takes no part in elections, and flags its responses so that
the leader replicates to it but counts it in no quorum. docs/decisions/0011 has the rationale, the proof, and the flaws
of simpler approaches. In short:

**JOINING: detecting an earlier log.** Each log has an ID. Before a member first participates, `registrars` peers must
have persisted that ID. Any two sets of that size share more members than may lose their disks at one time, so a member
that queries its peers with a new log learns of the old one. If enough peers vouch for it in two consecutive rounds, so
that all responses held at one instant, the member is new and becomes SETTLED. A peer that was rebuilt or added lacks
the old IDs, so a member that hears from one assumes that it had an earlier log, once its new ID is registered.

**RECOVERING: the log was lost.** The member's earlier votes cannot be reconstructed, because a candidate that it voted
for may be partitioned, or the vote may still be in flight. Instead, the leader appends an entry that is newer than the
loss, and the member waits until that entry is committed without it and is in its own log. From then on its log again
has every relevant entry that it acknowledged; no candidate that it voted for can win a later term, because that
candidate is missing the entry; and it does not vote in terms up to the current one. An initial member also keeps
sending JOIN until `registrars` of the current voters have replied, so that the loss of this log is detected as well.

**BEHIND: the log's tail may be lost.** If entries are acknowledged before they are synced, a power loss can drop the
newest ones; votes and terms are always synced. Any current leader has all entries that the member acknowledged, so the
member waits until it has caught up with the leader's log as of its request. Until then its vote counts only in a
unanimous election, so that the most recent log wins after all members lose power. See docs/decisions/0068.
"""

from cluster.raft.core.join import JoinReply, JoinRound
from cluster.raft.core.progress import Progress
from cluster.raft.core.state import NO_BARRIER, RaftState
from cluster.raft.core.types import NO_NODE, JoinReplyKind, MessageKind, RaftMessage, RecoveryStage

RETRY_TICKS_MIN = 2
"""Initial retry interval of recovery requests, in ticks. It doubles after each retry."""
RETRY_ELECTIONS_MAX = 2
"""The maximum interval between recovery requests, in election timeouts. A peer that starts late sends its own JOIN,
which triggers an immediate retry.
"""
LOG_ID_CLOCK_SHIFT = 20
"""The number of random low bits in a log ID. The high bits are a timestamp, so that later IDs are greater. The order
affects only how soon a leader accepts the member, never safety.
"""

_NUMBER_BYTES = 8
_REGISTRATION_ROUND = 0
"""The round number in the JOIN requests of a RECOVERING member. A JOINING member's rounds start at 1."""
_JOIN_REPLY_KINDS = {int(reply_kind): reply_kind for reply_kind in JoinReplyKind}


# The recovering member's side


def start_recovery(core: RaftState) -> None:
    """Starts recovery for a member whose log is new or may have lost entries."""
    if core.recovery_state.stage is RecoveryStage.JOINING:
        core.join_round = JoinRound(core.tracker.voters_except(core.id))
        if not core.join_round.others:
            finish_recovery(core)
            return
        core.join_round.begin_round()
    if core.may_have_lost_votes and core.term and core.vote == NO_NODE:
        # The member may have voted in this term before the loss.
        core.vote = core.id
    _send_requests_and_reset_backoff(core)
    _request_registration(core)


def tick(core: RaftState) -> None:
    """Advances a recovering member by one tick, and resends its recovery requests with backoff."""
    core.recovery_elapsed += 1
    if core.recovery_elapsed >= core.recovery_retry_ticks:
        if core.recovery_state.stage is not RecoveryStage.BEHIND:  # No backoff: a leader that needs it soon steps down.
            interval_max = max(RETRY_TICKS_MIN, RETRY_ELECTIONS_MAX * core.config.election_ticks)
            core.recovery_retry_ticks = min(2 * core.recovery_retry_ticks, interval_max)
        _send_recovery_requests(core)
        _request_registration(core)


def _send_requests_and_reset_backoff(core: RaftState) -> None:
    core.recovery_retry_ticks = RETRY_TICKS_MIN
    _send_recovery_requests(core)


def _send_recovery_requests(core: RaftState) -> None:
    core.recovery_elapsed = 0
    if core.join_round is not None:
        # Retries stay in the same round, because the network or a disk may be slower than the retry interval.
        for member in core.join_round.others:
            if member not in core.join_round.replies:
                _send_join(core, member, core.join_round.round)
    else:
        members = core.tracker.voters_except(core.id)
        if core.leader not in (NO_NODE, *members):
            # The leader was added after the configuration that this log has. If it knows a greater log ID of this
            # member, it sends no entries until its reply has made the member raise its ID.
            members = [*members, core.leader]
        for member in members:
            # Only the leader responds. `index` lets it avoid a barrier that is already committed, which would prove
            # nothing.
            core.send(
                RaftMessage(
                    MessageKind.RECOVER,
                    core.id,
                    member,
                    index=core.log.committed,
                    context=_encode_number(core.recovery_state.log_id),
                    log_id=core.recovery_state.log_id,
                )
            )


def _missing_registrars(core: RaftState) -> list[int]:
    """Returns the voters from which a RECOVERING member awaits a JOIN reply; empty if it needs no further reply.

    The current voters are asked rather than the initial ones, because a removed member never replies.
    """
    if core.recovery_state.stage is not RecoveryStage.RECOVERING or not core.config.is_initial_member:
        return []
    return core.registration.missing_peers(core.tracker.voters_except(core.id))


def _request_registration(core: RaftState) -> None:
    for member in _missing_registrars(core):
        _send_join(core, member, _REGISTRATION_ROUND)


def _send_join(core: RaftState, member: int, round_number: int) -> None:
    log_id = core.registration.log_id
    context = _encode_number(log_id) + _encode_number(round_number)
    core.send(RaftMessage(MessageKind.JOIN, core.id, member, context=context, log_id=log_id))


def handle_join_reply(core: RaftState, message: RaftMessage) -> None:
    """Handles a peer's answer to whether this member had an earlier log."""
    join_round = core.join_round
    reply_kind = _JOIN_REPLY_KINDS.get(message.index)
    encoded_log_id = _encode_number(core.registration.log_id)
    if reply_kind is None or not message.context.startswith(encoded_log_id):
        return
    core.registration.registrars.add(message.source)
    if join_round is None or message.source not in join_round.others:
        return
    if message.context != encoded_log_id + _encode_number(join_round.round):
        return
    if reply_kind is JoinReplyKind.OTHER:
        _become_recovering(core, message.reject_hint)
        return
    join_round.replies[message.source] = JoinReply(reply_kind, message.log_id)
    if join_round.must_recover:
        _become_recovering(core, known_id=0)
    elif join_round.proves_new_member(join_round.stable_replies):
        finish_recovery(core)
    elif join_round.proves_new_member(join_round.replies):
        # Responses from different times may be inconsistent. A second round shows that they held at one instant.
        join_round.begin_round()
        _send_requests_and_reset_backoff(core)


def _become_recovering(core: RaftState, known_id: int) -> None:
    """Moves from JOINING to RECOVERING, because the member may have had an earlier log."""
    core.join_round = None
    core.recovery_state = core.recovery_state._replace(stage=RecoveryStage.RECOVERING, complete=False)
    _increase_log_id_above(core, known_id)
    _send_requests_and_reset_backoff(core)


def _increase_log_id_above(core: RaftState, known_id: int) -> None:
    """Raises this log's ID above `known_id`, the ID of an earlier log that was created under a faster clock."""
    if core.recovery_state.log_id <= known_id:
        random_bits = core.recovery_state.log_id & ((1 << LOG_ID_CLOCK_SHIFT) - 1)
        timestamp = (known_id >> LOG_ID_CLOCK_SHIFT) + 1
        log_id = (timestamp << LOG_ID_CLOCK_SHIFT) | random_bits
        core.recovery_state = core.recovery_state._replace(log_id=log_id)


def handle_recover_reply(core: RaftState, message: RaftMessage) -> None:
    """Handles the leader's reply to RECOVER, which names the log entry that this member needs before voting."""
    if core.recovery_state.stage not in (RecoveryStage.RECOVERING, RecoveryStage.BEHIND):
        return
    if message.context != _encode_number(core.recovery_state.log_id):
        return
    if message.reject:
        _increase_log_id_above(core, message.reject_hint)
        _send_requests_and_reset_backoff(core)
    else:
        core.barrier = (message.index, message.term)


def maybe_finish_recovery(core: RaftState) -> None:
    """Completes recovery once the barrier entry is in the log and, for a RECOVERING member, committed. A RECOVERING
    member's log must also be registered.

    A snapshot may move the member past the barrier without showing whether that entry matched. The member then waits
    for a new barrier, which the leader appends at the next request.
    """
    if core.join_round is not None and not core.tracker.configuration.voters.issuperset(core.join_round.others):
        # Some queried peers were removed and may never respond. A group whose members have changed is not new.
        _become_recovering(core, known_id=0)
    index, term = core.barrier
    if not index or core.recovery_state.stage is RecoveryStage.JOINING:
        return
    is_committed = index <= core.log.committed
    may_finish = is_committed or core.recovery_state.stage is RecoveryStage.BEHIND
    if may_finish and core.log.matches(index, term):
        if not _missing_registrars(core):
            finish_recovery(core)
    elif is_committed:
        core.barrier = NO_BARRIER


def finish_recovery(core: RaftState) -> None:
    """Ends log recovery, so that the member votes and counts in quorums again."""
    core.recovery_state = core.recovery_state._replace(stage=RecoveryStage.SETTLED)
    core.join_round = None
    core.barrier = NO_BARRIER
    # Other members finish at about the same time, and could not yet vote for an immediate campaign.
    core.election_elapsed = 0


def describe(core: RaftState) -> str:
    """Returns a one-line description of what a recovering member is waiting for; empty after recovery."""
    stage = core.recovery_state.stage
    join_round = core.join_round
    if stage is RecoveryStage.SETTLED:
        return ""
    if join_round is not None:
        responded = len(join_round.earlier_replies.keys() | join_round.replies.keys())
        return (
            "the log is new; checking with the other members for an earlier one: "
            f"{responded} of {join_round.quorum.others} responded, {join_round.quorum.registrars} required"
        )
    if stage is RecoveryStage.BEHIND:
        return "a power loss may have dropped the newest entries; waiting to catch up with a leader"
    if not core.tracker.configuration.voters:
        return "joining; waiting for a leader to send the log"
    barrier_index, _ = core.barrier
    if not barrier_index:
        return "the log was lost; waiting for the other members to elect a leader"
    if core.log.committed >= barrier_index and _missing_registrars(core):
        return "the log was lost and has been rebuilt; waiting for more members to record its ID"
    return f"the log was lost; rebuilding it from the leader: {core.log.committed} of {barrier_index} entries"


# The peers' side


def handle_join(core: RaftState, message: RaftMessage) -> None:
    """Handles a JOIN: records the sender's log ID, and responds with a `JoinReplyKind` once that is durable."""
    recovery_state = core.recovery_state
    known = dict(recovery_state.known)
    recorded = known.setdefault(message.source, message.log_id)
    if recorded != message.log_id or message.source not in core.tracker.progress:
        reply_kind = JoinReplyKind.OTHER
    else:
        is_first_join = len(known) > len(recovery_state.known)
        if is_first_join:
            core.recovery_state = recovery_state._replace(known=tuple(sorted(known.items())))
        if recovery_state.complete:
            reply_kind = JoinReplyKind.VOUCHED
        elif recovery_state.stage is RecoveryStage.RECOVERING:
            reply_kind = JoinReplyKind.LOST
        else:
            reply_kind = JoinReplyKind.BLANK
    core.send(
        RaftMessage(
            MessageKind.JOIN_REPLY,
            core.id,
            message.source,
            index=reply_kind,
            reject_hint=recorded if reply_kind is JoinReplyKind.OTHER else 0,
            context=message.context,
            log_id=recovery_state.log_id,
        )
    )
    join_round = core.join_round
    if join_round is not None and message.source in join_round.others and message.source not in join_round.replies:
        # The sender was down at the last request but is up now, so retry without waiting for the timer.
        _send_join(core, message.source, join_round.round)


def handle_recover(core: RaftState, message: RaftMessage, progress: Progress) -> None:
    """Leader: appends an entry that the recovering sender must receive before voting, unless one is pending."""
    if message.log_id > progress.log_id:
        progress.reset_for_new_log(message.log_id, core.log.last_index + 1)
    elif message.log_id == progress.log_id and progress.counts:
        return  # A delayed request from before the member finished recovery.
    reject = message.log_id < progress.log_id
    needs_new_barrier = progress.barrier <= message.index  # `index` is the sender's commit index.
    if not reject and needs_new_barrier:
        core.append_commands((b"",))
        progress.barrier = core.log.last_index
    progress.recent_active = True
    core.replication_due = True
    core.send(
        RaftMessage(
            MessageKind.RECOVER_REPLY,
            core.id,
            message.source,
            core.term,
            index=0 if reject else progress.barrier,
            reject=reject,
            reject_hint=progress.log_id if reject else 0,
            context=message.context,
        )
    )


def reconcile_log_id(core: RaftState, message: RaftMessage, progress: Progress) -> bool:
    """Updates a follower's `progress` when its response has a different log ID or `withheld` flag.

    Returns whether the leader should process the response. A member cannot finish recovery in a new log unnoticed, so a
    recovered member's response with an unexpected log ID comes from an obsolete log.
    """
    if message.log_id == progress.log_id:
        progress.counts = not message.withheld
        return True
    if message.log_id < progress.log_id:
        return False
    if message.withheld:
        progress.reset_for_new_log(message.log_id, core.log.last_index + 1)
        core.replication_due = True
    elif progress.log_id == 0:
        progress.log_id = message.log_id
    else:
        return False
    return True


def _encode_number(number: int) -> bytes:
    return number.to_bytes(_NUMBER_BYTES, "big")
