"""Tracks a group's configuration, each member's progress, and the votes of the current election."""

from cluster.raft.core import quorum
from cluster.raft.core.progress import Inflights, Progress
from cluster.raft.core.quorum import VoteResult
from cluster.raft.core.types import Configuration


def all_members(configuration: Configuration) -> frozenset[int]:
    """Returns all voters and learners, which are the members that receive entries."""
    return configuration.voters | configuration.voters_outgoing | configuration.learners | configuration.learners_next


def describe_configuration(configuration: Configuration) -> str:
    """Formats a configuration, for example `voters=(1 2 3)&&(1 2) learners=(4) autoleave`."""

    def format_ids(ids: frozenset[int]) -> str:
        return "(" + " ".join(map(str, sorted(ids))) + ")"

    text = "voters=" + format_ids(configuration.voters)
    if configuration.voters_outgoing:
        text += "&&" + format_ids(configuration.voters_outgoing)
    if configuration.learners:
        text += " learners=" + format_ids(configuration.learners)
    if configuration.learners_next:
        text += " learners_next=" + format_ids(configuration.learners_next)
    return text + (" autoleave" if configuration.auto_leave else "")


class ProgressTracker:
    """The configuration, progress and votes of a group. `progress` has exactly the members of `configuration`."""

    def __init__(self, configuration: Configuration, inflight_messages_max: int, inflight_bytes_max: int) -> None:
        self._inflight_messages_max = inflight_messages_max
        self._inflight_bytes_max = inflight_bytes_max
        self.configuration = configuration
        self.progress: dict[int, Progress] = {}
        self.votes: dict[int, bool] = {}
        self.withheld_votes: set[int] = set()
        """The IDs of recovering members that granted a vote. Their votes count only in a unanimous election."""
        self.reset_progress(0)

    def new_progress(self, match: int, next_index: int, *, recent_active: bool = False) -> Progress:
        window = Inflights(self._inflight_messages_max, self._inflight_bytes_max)
        return Progress(match, next_index, window, recent_active=recent_active)

    def reset_progress(self, last_index: int) -> None:
        """Resets all progress for a new term: `match` is 0, and probing starts at the end of the log."""
        self.progress = {
            member: self.new_progress(0, last_index + 1) for member in sorted(all_members(self.configuration))
        }

    def reset_votes(self) -> None:
        self.votes = {}
        self.withheld_votes = set()

    def record_vote(self, member: int, granted: bool, *, withheld: bool) -> VoteResult:
        """Records a member's first vote and returns the election result. `withheld` votes count only if unanimous."""
        self.votes.setdefault(member, granted)
        if withheld:
            self.withheld_votes.add(member)
        voters = self.configuration.voters
        outgoing = self.configuration.voters_outgoing
        if self.withheld_votes and all(self.votes.get(voter) for voter in voters | outgoing):
            return VoteResult.WON
        counted = {voter: vote for voter, vote in self.votes.items() if voter not in self.withheld_votes}
        return quorum.vote_result(voters, outgoing, counted)

    def committed_index(self) -> int:
        """Returns the highest index that is durable on a quorum."""
        acknowledged = {member: progress.match for member, progress in self.progress.items() if progress.counts}
        return quorum.committed_index(self.configuration.voters, self.configuration.voters_outgoing, acknowledged)

    def is_quorum_active(self, own_id: int) -> bool:
        """Returns whether a quorum, including this member, has responded since the last `reset_recent_active`."""
        active = {
            member: (progress.recent_active and progress.counts) or member == own_id
            for member, progress in self.progress.items()
        }
        result = quorum.vote_result(self.configuration.voters, self.configuration.voters_outgoing, active)
        return result is VoteResult.WON

    def reset_recent_active(self) -> None:
        for progress in self.progress.values():
            progress.recent_active = False

    def is_voter(self, member: int) -> bool:
        return member in self.configuration.voters or member in self.configuration.voters_outgoing

    def is_only_voter(self, member: int) -> bool:
        voters = self.configuration.voters
        return len(voters) == 1 and member in voters and not self.configuration.voters_outgoing

    def voters_except(self, member: int) -> list[int]:
        """Returns all incoming and outgoing voters except `member`, sorted."""
        return sorted((self.configuration.voters | self.configuration.voters_outgoing) - {member})

    def describe(self) -> str:
        lines = [describe_configuration(self.configuration)]
        lines += [f"{member}: {progress.describe()}" for member, progress in sorted(self.progress.items())]
        return "\n".join(lines)
