"""The tombstones of the Raft groups that this member has removed.

A tombstone is the file `removed-GROUP` next to the log. It is written before anything is deleted, so the group's
remaining log records are ignored at every start and its ID cannot be opened by accident. It holds the path of the
directory of the group's state until that has been deleted, and is empty afterwards. If the group returns to this
member, the tombstone is deleted after the first record of the new log, which supersedes the remaining ones, is durable.
"""

import re
from collections.abc import Iterable

from runtime import Disk
from storage.atomic_file import replace_file

_NAME = re.compile(r"removed-([0-9]{1,20})")


class GroupRemoved(ValueError):
    """The Raft group has been removed from this member, and cannot be opened again."""


class Tombstones:
    """The removed groups of one host. Methods raise SyncFailed or OSError."""

    def __init__(self, disk: Disk, directory: str) -> None:
        self._disk = disk
        self._directory = directory
        self.groups: dict[int, str] = {}
        """The directory that remains to be deleted, or an empty string, by the ID of each removed group."""

    async def load(self, names: Iterable[str]) -> None:
        """Reads the tombstones among the names of the directory's files."""
        for match in filter(None, map(_NAME.fullmatch, names)):
            self.groups[int(match[1])] = (await self._disk.read(f"{self._directory}/{match[0]}")).decode()

    def check(self, group: int) -> None:
        """Raises GroupRemoved if the group has a tombstone."""
        if group in self.groups:
            raise GroupRemoved(f"Raft group {group} has been removed from this member; use a new group ID")

    async def write(self, group: int, state_directory: str) -> None:
        """Durably creates or replaces a tombstone."""
        await replace_file(self._disk, f"{self._directory}/removed-{group}", state_directory.encode())
        self.groups[group] = state_directory

    async def delete(self, group: int) -> None:
        """Durably deletes a tombstone."""
        await self._disk.remove(f"{self._directory}/removed-{group}")
        await self._disk.sync_directory(self._directory)
        del self.groups[group]
