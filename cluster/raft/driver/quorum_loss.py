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
        halves = filter(None, (configuration.voters, configuration.voters_outgoing))
        return bool(configuration.voters) and all(2 * len(half & members) > len(half) for half in halves)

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
    for number, group in opened.groups.items():
        log = group.build_log()
        is_voting = group.recovery_state.stage is RecoveryStage.SETTLED
        if log.last_index():
            term = max(group.hard_state.term, log.term(log.last_index()))
            logs[number] = StoredLog(log, term, max(group.hard_state.commit, log.snapshot().index), is_voting)
    return logs, frozenset(opened.tombstones.groups)


def newest_log(logs: Mapping[int, StoredLog]) -> int:
    """Returns the member whose log would win an election among those that have all known commits."""
    most_committed = max(logs.values(), key=lambda each: each.commit)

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
        for number in groups:
            standing = opened.groups[number].recovery_state
            log_id = max(standing.log_id + 1, int(runtime.clock.wall_s() * 1000) << LOG_ID_CLOCK_SHIFT)
            standing = standing._replace(stage=RecoveryStage.RECOVERING, log_id=log_id, complete=False)
            opened.wal.append([encode_recovery_state(number, standing)])
        await opened.wal.append([])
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
    logs = {number: (each.build_log(), each) for number, each in (await _read_groups(other, directory)).items()}
    if not (logs := {number: each for number, each in logs.items() if each[0].last_index()}):
        return False
    kept = await _read_groups(survivor, directory)
    for number, (log, group) in logs.items():
        # The recovery appends entries in the survivor's next term, which no other entry may have.
        if number not in kept or log.term(log.last_index()) > kept[number].hard_state.term:
            return True
        kept_log = kept[number].build_log()
        index = group.hard_state.commit
        if index > kept_log.last_index():
            return True
        if index >= max(kept_log.first_index(), log.first_index() - 1) and kept_log.term(index) != log.term(index):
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
        for number, group in opened.groups.items():
            if terms is not None and number not in terms:
                continue
            log = group.build_log()
            configuration = _latest_configuration(log)
            others = all_members(configuration) - {member}
            last = log.last_index()
            hard_state = group.hard_state
            # Use a new term: in the old one, another member may have different entries at these indexes.
            term = max(hard_state.term, log.term(last), terms[number] if terms else 0) + 1
            demotions = (MemberChange(ChangeKind.ADD_LEARNER, other) for other in sorted(others))
            changes = MemberChange(ChangeKind.ADD_VOTER, member), *demotions
            leave_joint = ConfigurationChange()
            steps = [leave_joint] if configuration.voters_outgoing else []
            steps += [ConfigurationChange(changes, Transition.JOINT_EXPLICIT), leave_joint]
            contents = [(EntryKind.COMMAND, each) for each in commands(number, term)]
            contents += [(EntryKind.CONFIGURATION, encode(each)) for each in steps]
            entries = [LogEntry(index, term, kind, data) for index, (kind, data) in enumerate(contents, last + 1)]
            known = {**dict.fromkeys(others, LOST_LOG), **dict(group.recovery_state.known)}
            standing = group.recovery_state._replace(stage=RecoveryStage.SETTLED, known=tuple(sorted(known.items())))
            opened.wal.append(
                [
                    *(record for _, _, record in encode_entries(number, entries)),
                    encode_hard_state(number, HardState(term, member, last + len(entries))),
                    encode_recovery_state(number, standing),
                ]
            )
        await opened.wal.append([])
    finally:
        await opened.wal.close()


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
