"""Moves corrupt logs aside, so that the member can rebuild from its peers, and keeps them for the operator.

    <directory>/quarantined-<n>/reason    the corruption and its location; written first, and marks the folder as valid
    <directory>/quarantined-<n>/moved     marks the move as complete
    <directory>/quarantined-<n>/wal/...   the log, its snapshots and the boot counter, unmodified

A crash may occur between any two renames. A partly moved log must never be read, so an interrupted move is completed
before the log is opened. Quarantined data is never deleted, because the operator may want to recover from it. A disk
that has corrupted more than QUARANTINED_MAX logs is not used for another one.
"""

import logging
import re

from cluster.raft.driver.errors import ReplicaCorrupted
from runtime import Disk
from storage.atomic_file import replace_file

QUARANTINED_MAX = 3
"""Maximum corrupt logs that a member keeps in quarantine. On further corruption it fails to start."""

_PREFIX = "quarantined-"
_FOLDER = re.compile(r"(?:quarantined|condemned)-(?P<number>\d+)")
"""Matches the name of a quarantined log's directory, including the older form `condemned-<n>`."""
_REASON = "reason"
_MOVED = "moved"
_WAL = "wal"
_SNAPSHOTS = "snapshots"
_INCARNATION = "incarnation"

_log = logging.getLogger(__name__)


async def list_quarantined(disk: Disk, directory: str, names: list[str] | None = None) -> list[str]:
    """Returns the folders of quarantined logs, oldest first. `names` is the directory's listing, if it is known."""
    names = await disk.list(directory) if names is None else names
    matches = [match for match in map(_FOLDER.fullmatch, names) if match]
    numbered = sorted((int(match["number"]), match.group()) for match in matches)
    folders = [f"{directory}/{name}" for _, name in numbered]
    return [folder for folder in folders if await disk.exists(f"{folder}/{_REASON}")]


async def resume_interrupted_move(disk: Disk, directory: str) -> None:
    """Completes a `quarantine_wal` that a crash interrupted. Raises SyncFailed, OSError."""
    for folder in await list_quarantined(disk, directory):
        if not await disk.exists(f"{folder}/{_MOVED}"):
            await _move_log_and_snapshots(disk, directory, folder)


async def quarantine_wal(disk: Disk, directory: str, corruption: ReplicaCorrupted) -> str:
    """Moves the log and all its related files aside, and returns their new folder.

    Raises `corruption` itself if too many logs are already quarantined; SyncFailed, OSError.
    """
    folder = await _make_folder(disk, directory, corruption)
    await _move_log_and_snapshots(disk, directory, folder)
    _log_quarantine(corruption, folder)
    return folder


async def quarantine_group(disk: Disk, directory: str, group: int, corruption: ReplicaCorrupted) -> str:
    """Moves one Raft group's snapshots to a quarantine directory and returns its path. The log is kept."""
    folder = await _make_folder(disk, directory, corruption)
    # Files that a crash leaves in place are found to be corrupt, or unknown to the log, at the next start.
    await replace_file(disk, f"{folder}/{_MOVED}", b"")
    await _move_directory_files(disk, f"{directory}/{_SNAPSHOTS}/{group}", f"{folder}/{_SNAPSHOTS}/{group}")
    _log_quarantine(corruption, folder)
    return folder


async def _make_folder(disk: Disk, directory: str, corruption: ReplicaCorrupted) -> str:
    number = len(await list_quarantined(disk, directory)) + 1
    if number > QUARANTINED_MAX:
        raise corruption
    while await disk.exists(f"{directory}/{_PREFIX}{number}/{_REASON}"):
        number += 1
    folder = f"{directory}/{_PREFIX}{number}"
    await disk.make_directory(folder)
    await disk.sync_directory(directory)
    await replace_file(disk, f"{folder}/{_REASON}", f"{corruption}\n".encode())
    return folder


async def _move_log_and_snapshots(disk: Disk, directory: str, folder: str) -> None:
    await _move_directory_files(disk, f"{directory}/{_WAL}", f"{folder}/{_WAL}")
    snapshots = f"{directory}/{_SNAPSHOTS}"
    if await disk.exists(snapshots):
        for group in await disk.list(snapshots):
            await _move_directory_files(disk, f"{snapshots}/{group}", f"{folder}/{_SNAPSHOTS}/{group}")
    if await disk.exists(f"{directory}/{_INCARNATION}"):
        await disk.rename(f"{directory}/{_INCARNATION}", f"{folder}/{_INCARNATION}")
        await disk.sync_directory(folder)
        await disk.sync_directory(directory)
    await replace_file(disk, f"{folder}/{_MOVED}", b"")


async def _move_directory_files(disk: Disk, source: str, target: str) -> None:
    if not await disk.exists(source):
        return
    await disk.make_directory(target)
    parent = target
    while "/" in parent:
        parent = parent.rpartition("/")[0]
        await disk.sync_directory(parent)
    for name in await disk.list(source):
        await disk.rename(f"{source}/{name}", f"{target}/{name}")
    # Sync the target first, so that no crash can leave a file in neither directory.
    await disk.sync_directory(target)
    await disk.sync_directory(source)


def _log_quarantine(corruption: ReplicaCorrupted, folder: str) -> None:
    _log.error(
        "this member's stored data is corrupt: it was quarantined and will be rebuilt from the other members",
        extra={"file": corruption.file, "offset": corruption.offset, "reason": corruption.reason, "kept_in": folder},
    )
