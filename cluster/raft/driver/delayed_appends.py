"""Delays and coalesces a leader's APPENDs to followers that are not needed for the quorum.

An entry commits as soon as a quorum has it, so in a group of three the leader needs one follower. The most up-to-date
followers that form a quorum are **eager**: they are sent entries in the iteration in which these are proposed. Messages
to the others are held until the first iteration after `delay_s`, and merged into one. Commit index updates are held
too, because the next entries carry them anyway. For sequential writes this halves the number of messages, and if
members share a machine it moves unneeded work off the write path. This is the "thrifty" mode of Multi-Paxos (Moraru et
al., "There Is More Consensus in Egalitarian Parliaments", SOSP 2013, section 6.2) with a time limit: an unresponsive
eager follower costs `delay_s`, after which the others are ahead of it and become eager.

A follower that forwards proposals or reads has callers waiting for it to apply them, so it is also eager for
EAGER_TICKS after its latest request.

To the core this looks like an occasionally slow network. Two messages are merged only if the leader could have sent the
merged one: within a term, its entry at an index never changes.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from cluster.raft.core import Raft
from cluster.raft.core.progress import ProgressState
from cluster.raft.core.types import MessageKind, RaftMessage
from cluster.raft.driver.transport import GroupMessage

EAGER_TICKS = 10
"""The number of ticks for which APPENDs to a member are not delayed after it forwards a proposal or read."""
ENTRIES_MAX = 512
"""The maximum number of log entries whose replication to one member is delayed. More are sent at once."""
BYTES_MAX = 256 << 10
"""The maximum bytes of log entries whose replication to one member is delayed. More are sent at once."""
_FORWARDED_REQUESTS = frozenset({MessageKind.PROPOSE, MessageKind.READ_INDEX})


class DelayedAppends:
    """A buffer of Raft APPEND messages whose sending is delayed, by destination member and group."""

    def __init__(self, delay_s: float) -> None:
        """Creates a buffer that delays Raft append messages by up to `delay_s`. With 0, it delays none."""
        self._delay_s = delay_s
        self._ticks = 0
        self._eager_until: dict[int, int] = {}
        """The tick until which each member is eager because it has forwarded a request."""
        self._delayed: dict[int, dict[int, RaftMessage]] = {}
        """The delayed APPEND of each group, by target member."""
        self._due_s: dict[int, float] = {}
        """The time at which each target's messages must be sent. It has the same keys as `_delayed`."""

    def advance_ticks(self, ticks: int) -> None:
        self._ticks += ticks

    def on_message(self, core: Raft, message: RaftMessage) -> None:
        """Stops delaying messages to the sender for a while if `message` is a forwarded proposal or read."""
        if message.kind in _FORWARDED_REQUESTS and message.source in core.progress:
            self._eager_until[message.source] = self._ticks + EAGER_TICKS

    def try_delay(self, group: int, core: Raft, message: RaftMessage, now_s: float) -> bool:
        """Delays an APPEND if its target can wait. Returns False if the message must be sent now."""
        target = message.target
        if not self._delay_s or self._eager_until.get(target, 0) > self._ticks:
            return False
        progress = core.progress.get(target)
        # Probes are never delayed, because replication waits for their responses.
        if progress is None or progress.state is not ProgressState.REPLICATE:
            return False
        if message.entries and _is_needed_for_quorum(core, target):
            return False
        delayed = self._delayed.get(target)
        if delayed is None:
            delayed = self._delayed[target] = {}
            self._due_s[target] = now_s + self._delay_s
        earlier = delayed.get(group)
        if earlier is not None:
            merged = _merge_appends(earlier, message)
            if merged is None:
                return False
            message = merged
        elif _exceeds_merge_limits(message):
            return False
        delayed[group] = message
        return True

    def merge_with_delayed(self, target: int, messages: Sequence[GroupMessage]) -> Sequence[GroupMessage]:
        """Returns `messages` merged with the delayed Raft messages for the member `target`."""
        delayed = self._delayed.pop(target, None)
        if delayed is None:
            return messages
        del self._due_s[target]
        batch: list[GroupMessage] = []
        for item in messages:
            group, message = item
            earlier = delayed.pop(group, None) if message.kind is MessageKind.APPEND else None
            if earlier is None:
                batch.append(item)
            elif (merged := _merge_appends(earlier, message)) is not None:
                batch.append(GroupMessage(group, merged))
            else:
                batch += (GroupMessage(group, earlier), item)
        unmerged = [GroupMessage(group, message) for group, message in delayed.items()]
        return unmerged + batch

    @property
    def next_due_s(self) -> float | None:
        """The time at which the oldest delayed message must be sent, or None."""
        return min(self._due_s.values(), default=None)

    def take_due(self, now_s: float) -> dict[int, Sequence[GroupMessage]]:
        due = [target for target, due_s in self._due_s.items() if due_s <= now_s]
        return {target: self.merge_with_delayed(target, ()) for target in due}


def _is_needed_for_quorum(core: Raft, target: int) -> bool:
    """Returns whether `target` is among the most up-to-date followers that form a quorum with the leader."""
    configuration = core.configuration
    voters = configuration.voters
    if configuration.voters_outgoing or core.member_id not in voters:
        return True
    if target not in voters:
        return False
    progress = core.progress
    target_progress = progress[target]
    followers_ahead = 0
    for member in voters:
        if member == target or member == core.member_id:
            continue
        other = progress[member]
        is_replicating = other.counts and other.state is ProgressState.REPLICATE
        # Break ties by member ID, so that every iteration chooses the same followers.
        if is_replicating and (other.match, member) > (target_progress.match, target):
            followers_ahead += 1
    return followers_ahead < len(voters) // 2


def _exceeds_merge_limits(message: RaftMessage) -> bool:
    entries = message.entries
    return len(entries) > ENTRIES_MAX or sum([len(entry.data) for entry in entries]) > BYTES_MAX


def _merge_appends(before: RaftMessage, after: RaftMessage) -> RaftMessage | None:
    """Merges two consecutive APPENDs into one, or returns None if that is not possible."""
    if before.term != after.term or before.index + len(before.entries) != after.index:
        return None
    merged = replace(before, entries=before.entries + after.entries, commit=max(before.commit, after.commit))
    if before.entries and after.entries and _exceeds_merge_limits(merged):
        return None
    return merged
