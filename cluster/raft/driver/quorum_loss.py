"""Recovery from permanent quorum loss: rewrites a surviving member's log to make it the only voter.

The service's own commands and two membership changes are appended, and the entire log is marked as committed, including
entries that the others may not have acknowledged, since that can no longer be determined. The other members become
learners. They must rejoin without a log, and are promoted when they have caught up. See `HostLoop`.
"""

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from cluster.raft.core import LOG_ID_CLOCK_SHIFT, ChangeKind, ConfigurationChange, MemberChange, Transition, membership
from cluster.raft.core.configuration import decode, encode
from cluster.raft.core.progress_tracker import all_members
from cluster.raft.core.storage import MemoryLog
from cluster.raft.core.types import Configuration, EntryKind, HardState, LogEntry, RecoveryStage
from cluster.raft.driver.options import HostOptions
from cluster.raft.driver.records import encode_entries, encode_hard_state, encode_recovery_state
from cluster.raft.driver.recovery import RecoveredGroup
from cluster.raft.driver.startup import open_log
from runtime import Runtime

LOST_LOG = 1
"""A placeholder ID for another member's lost log, so that the member is not treated as new when it rejoins."""


class StoredLog(NamedTuple):
    """The log of one Raft group on a stopped member."""

    log: MemoryLog
    term: int
    commit: int
    is_voting: bool

    @property
    def configuration(self) -> Configuration:
        return _latest_configuration(self.log)

    def has_majority(self, members: set[int]) -> bool:
        """Returns whether `members` are a quorum in the configuration after the last entry."""
        configuration = self.configuration
        if not configuration.voters:
            return False
        voter_sets = [voters for voters in (configuration.voters, configuration.voters_outgoing) if voters]
        return all(2 * len(voters & members) > len(voters) for voters in voter_sets)

    def entries_after(self, index: int) -> list[LogEntry]:
        last = self.log.last_index()
        return list(self.log.entries(index + 1, last + 1, sys.maxsize)) if index < last else []

    def has_commits_of(self, other: "StoredLog") -> bool:
        """Returns whether this log has all entries that another one knows to be committed."""
        index = other.commit
        if index <= self.commit:
            return True
        return index <= self.log.last_index() and self.log.term(index) == other.log.term(index)


async def read_logs(runtime: Runtime, directory: str) -> tuple[dict[int, StoredLog], frozenset[int]]:
    """Returns the logs of a stopped member that are not empty, by group, and the groups that it has removed.

    Raises ReplicaCorrupted, InvalidWalRecord, OSError.
    """
    opened = await open_log(runtime, directory, HostOptions(), None, lambda done, total: None)
    await opened.wal.close()
    logs = {}
    for group_id, group in opened.groups.items():
        log = group.build_log()
        is_voting = group.recovery_state.stage is RecoveryStage.SETTLED
        if log.last_index():
            term = max(group.hard_state.term, log.term(log.last_index()))
            commit = max(group.hard_state.commit, log.snapshot().index)
            logs[group_id] = StoredLog(log, term, commit, is_voting)
    return logs, frozenset(opened.tombstones.groups)


def newest_log(logs: Mapping[int, StoredLog]) -> int:
    """Returns the member whose log would win an election among those that have all known commits."""
    most_committed = max(logs.values(), key=lambda stored: stored.commit)

    def rank(member: int) -> tuple[bool, int, int, bool]:
        stored = logs[member]
        last = stored.log.last_index()
        return stored.has_commits_of(most_committed), stored.log.term(last), last, stored.is_voting

    return max(logs, key=rank)


async def withhold_votes(runtime: Runtime, directory: str, groups: Collection[int]) -> None:
    """Keeps a stopped member from voting in some groups until it has caught up with their next leaders.

    Raises ReplicaCorrupted, InvalidWalRecord, OSError.
    """
    opened = await open_log(runtime, directory, HostOptions(), None, lambda done, total: None)
    try:
        for group_id in groups:
            recovery_state = opened.groups[group_id].recovery_state
            now_ms = int(runtime.clock.wall_s() * 1000)
            log_id = max(recovery_state.log_id + 1, now_ms << LOG_ID_CLOCK_SHIFT)
            recovery_state = recovery_state._replace(stage=RecoveryStage.RECOVERING, log_id=log_id, complete=False)
            opened.wal.append([encode_recovery_state(group_id, recovery_state)])
        await opened.wal.append([])  # Waits until the earlier appends are durable.
    finally:
        await opened.wal.close()


async def counts_in_any_quorum(runtime: Runtime, directory: str) -> bool:
    """Returns whether a stopped member counts in any Raft quorum. Raises ReplicaCorrupted, InvalidWalRecord,
    OSError.
    """
    groups = await _read_groups(runtime, directory)
    return any(group.recovery_state.stage is RecoveryStage.SETTLED for group in groups.values())


async def has_other_commits(other: Runtime, survivor: Runtime, directory: str) -> bool:
    """Returns whether a stopped member has commits that the survivor lacks, or entries of a later term.

    Raises ReplicaCorrupted, InvalidWalRecord, OSError.
    """
    other_groups = await _read_groups(other, directory)
    logs = {group_id: group.build_log() for group_id, group in other_groups.items()}
    nonempty_logs = {group_id: log for group_id, log in logs.items() if log.last_index()}
    if not nonempty_logs:
        return False
    surviving_groups = await _read_groups(survivor, directory)
    for group_id, log in nonempty_logs.items():
        surviving = surviving_groups.get(group_id)
        # The recovery appends entries in the survivor's next term, which no other entry may have.
        if surviving is None or log.term(log.last_index()) > surviving.hard_state.term:
            return True
        surviving_log = surviving.build_log()
        commit = other_groups[group_id].hard_state.commit
        if commit > surviving_log.last_index():
            return True
        are_terms_known = commit >= max(surviving_log.first_index(), log.first_index() - 1)
        if are_terms_known and surviving_log.term(commit) != log.term(commit):
            return True
    return False


async def force_single_voter(
    runtime: Runtime,
    directory: str,
    member: int,
    commands: Callable[[int, int], Sequence[bytes]],
    terms: Mapping[int, int] | None = None,
) -> None:
    """Makes a stopped member the only voter of all its groups, or of those in `terms`.

    `terms` has the highest term that any surviving member has seen, by group.
    `commands(group, term)` returns the entries that a group applies before any new one.
    Raises ReplicaCorrupted, InvalidWalRecord, OSError.
    """
    opened = await open_log(runtime, directory, HostOptions(), None, lambda done, total: None)
    try:
        for group_id, group in opened.groups.items():
            if terms is not None and group_id not in terms:
                continue
            log = group.build_log()
            configuration = _latest_configuration(log)
            others = all_members(configuration) - {member}
            last = log.last_index()
            # Use a new term: in the old one, another member may have different entries at these indexes.
            term_seen = terms[group_id] if terms else 0
            term = max(group.hard_state.term, log.term(last), term_seen) + 1
            changes = _changes_to_single_voter(configuration, member)
            contents = [(EntryKind.COMMAND, command) for command in commands(group_id, term)]
            contents += [(EntryKind.CONFIGURATION, encode(change)) for change in changes]
            entries = [LogEntry(index, term, kind, data) for index, (kind, data) in enumerate(contents, last + 1)]
            log_ids = dict.fromkeys(others, LOST_LOG)
            log_ids.update(group.recovery_state.known)
            known = tuple(sorted(log_ids.items()))
            recovery_state = group.recovery_state._replace(stage=RecoveryStage.SETTLED, known=known)
            records = [record for _, _, record in encode_entries(group_id, entries)]
            records.append(encode_hard_state(group_id, HardState(term, vote=member, commit=last + len(entries))))
            records.append(encode_recovery_state(group_id, recovery_state))
            opened.wal.append(records)
        await opened.wal.append([])  # Waits until the earlier appends are durable.
    finally:
        await opened.wal.close()


def _changes_to_single_voter(configuration: Configuration, member: int) -> list[ConfigurationChange]:
    """Returns the membership changes that make `member` the only voter, and all other members learners."""
    others = all_members(configuration) - {member}
    promotion = MemberChange(ChangeKind.ADD_VOTER, member)
    demotions = [MemberChange(ChangeKind.ADD_LEARNER, other) for other in sorted(others)]
    enter_joint = ConfigurationChange((promotion, *demotions), Transition.JOINT_EXPLICIT)
    leave_joint = ConfigurationChange()
    if configuration.voters_outgoing:
        return [leave_joint, enter_joint, leave_joint]
    return [enter_joint, leave_joint]


def _latest_configuration(log: MemoryLog) -> Configuration:
    """Returns the configuration after the last entry. Like a running member, it skips invalid changes."""
    snapshot = log.snapshot()
    configuration = snapshot.configuration
    for entry in log.entries(snapshot.index + 1, log.last_index() + 1, sys.maxsize):
        if entry.kind == EntryKind.CONFIGURATION:
            with suppress(ValueError, membership.InvalidConfigurationChange):
                configuration = membership.apply(configuration, decode(entry.data))
    return configuration


async def _read_groups(runtime: Runtime, directory: str) -> dict[int, RecoveredGroup]:
    opened = await open_log(runtime, directory, HostOptions(), None, lambda done, total: None)
    await opened.wal.close()
    return opened.groups
