"""Recovery from permanent quorum loss: rewrites a surviving member's log to make it the only voter.

The service's own commands and two membership changes are appended, and the entire log is marked as committed, including
entries that the others may not have acknowledged, since that can no longer be determined. The other members become
learners. They must rejoin without a log, and are promoted when they have caught up. See `HostLoop`.
"""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

from cluster.raft.core import ChangeKind, ConfigurationChange, MemberChange, Transition, membership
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
        kept_log, index = kept[number].build_log(), group.hard_state.commit
        if index > kept_log.last_index():
            return True
        if index >= max(kept_log.first_index(), log.first_index() - 1) and kept_log.term(index) != log.term(index):
            return True
    return False


async def force_single_voter(
    runtime: Runtime, directory: str, member: int, commands: Callable[[int, int], Sequence[bytes]]
) -> None:
    """Makes a stopped member the only voter of all its groups.

    `commands(group, term)` returns the entries that a group applies before any new one.
    Raises ReplicaCorrupted, InvalidWalRecord, OSError.
    """
    opened = await open_log(runtime, directory, HostOptions(), None, lambda done, total: None)
    try:
        for number, group in opened.groups.items():
            log = group.build_log()
            configuration = _latest_configuration(log)
            others = all_members(configuration) - {member}
            last, hard_state = log.last_index(), group.hard_state
            # Use a new term: in the old one, another member may have different entries at these indexes.
            term = max(hard_state.term, log.term(last)) + 1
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
