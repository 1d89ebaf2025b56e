"""The join protocol: a member with an empty log asks its peers whether it lost an earlier log."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from cluster.raft.core.types import JoinReplyKind


class JoinQuorum(NamedTuple):
    """The quorum sizes of the join protocol for a Raft group of a given size."""

    others: int
    """The number of voters other than the joining member."""
    spares: int
    """The number of members that may have lost their disks at one time: the voters minus a majority."""
    registrars: int
    """The number of peers that must have persisted a log's ID before its member may participate."""

    @staticmethod
    def for_voters(voters: int) -> "JoinQuorum":
        others = voters - 1
        spares = voters - (voters // 2 + 1)
        # Any two sets of this size share at least `spares` peers.
        registrars = (others + spares + 1) // 2
        return JoinQuorum(others, spares, registrars)

    def max_false_confirmations(self, lost: int) -> int:
        """Returns the number of peers that can wrongly vouch for a member that is not new.

        These are the peers that did not record the earlier log, and those that lost their data but have not noticed
        yet. `lost` is the number of peers with known data loss.
        """
        unregistered = self.others - self.registrars
        undetected_losses = max(0, self.spares - 1 - lost)  # The joining member itself is one of the `spares`.
        return unregistered + undetected_losses


class JoinReply(NamedTuple):
    """One peer's reply to a JOIN request, with the ID of that peer's own Raft log."""

    statement: JoinReplyKind
    log_id: int


class LogRegistration:
    """The peers that will not vouch for a later log of this member, because they have replied to a JOIN of this log.

    Every kind of reply counts: the peer has persisted the ID of this log or of an earlier one, or does not know the
    member at all. The registration is not stored, so a member that restarts before it has settled repeats it.
    """

    def __init__(self, log_id: int) -> None:
        self.log_id = log_id
        """The log ID in the JOIN requests. It stays the same if the member raises its ID, so late replies count."""
        self.registrars: set[int] = set()

    def missing_peers(self, others: Sequence[int]) -> list[int]:
        """Returns those of the other voters that have not replied, or an empty list if enough of them have."""
        missing = [member for member in others if member not in self.registrars]
        replied = len(others) - len(missing)
        quorum = JoinQuorum.for_voters(len(others) + 1)
        return [] if replied >= quorum.registrars else missing


class JoinRound:
    """The responses collected by a JOINING member. Rounds are numbered so that stale responses are ignored."""

    def __init__(self, others: list[int]) -> None:
        self.others = others
        self.quorum = JoinQuorum.for_voters(len(others) + 1)
        self.round = 0
        self.replies: dict[int, JoinReply] = {}
        """The peers' responses in the current round of the join protocol."""
        self.earlier_replies: dict[int, JoinReply] = {}
        """The latest join reply that each member sent before the current round started, by member ID."""

    def begin_round(self) -> None:
        """Starts a new round of the join protocol, in which this member queries all peers again."""
        self.earlier_replies |= self.replies
        self.replies = {}
        self.round += 1

    def proves_new_member(self, answers: Mapping[int, JoinReply]) -> bool:
        """Returns whether `answers`, if all true at one instant, prove that this member had no earlier Raft log."""
        count = Counter(reply.statement for reply in answers.values())
        false_confirmations_max = self.quorum.max_false_confirmations(count[JoinReplyKind.LOST])
        is_registered = len(self.replies) >= self.quorum.registrars
        return is_registered and count[JoinReplyKind.VOUCHED] > false_confirmations_max

    @property
    def stable_replies(self) -> dict[int, JoinReply]:
        """Returns, by member, the replies that equal the member's earlier reply, and so held at the round's start."""
        return {member: reply for member, reply in self.replies.items() if self.earlier_replies.get(member) == reply}

    @property
    def must_recover(self) -> bool:
        """Whether the log's ID is registered, and the member cannot be shown to be new.

        Without the registration, a later loss of this log could go undetected. A BLANK peer was rebuilt or added, so
        the group is not new; two empty members of three could otherwise vouch for each other and outvote that peer.
        """
        has_blank = any(reply.statement is JoinReplyKind.BLANK for reply in self.replies.values())
        is_registered = len(self.replies) >= self.quorum.registrars
        return is_registered and (has_blank or self.is_quorum_impossible)

    @property
    def is_quorum_impossible(self) -> bool:
        """Whether too few peers remain that could confirm that this member never had a log."""
        count = Counter(reply.statement for reply in self.replies.values())
        can_vouch = self.quorum.others - count[JoinReplyKind.BLANK] - count[JoinReplyKind.LOST]
        return can_vouch <= self.quorum.max_false_confirmations(count[JoinReplyKind.LOST])
