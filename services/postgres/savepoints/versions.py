"""Compares the row versions on single blocks of a large table with those of its saved rows."""

import os
from array import array
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator
from itertools import accumulate

from services.postgres.savepoints.relations import VERSION_BYTES, block_of


class RowVersions:
    """The version that each saved row has in a table. A version is a `relations.VERSION`."""

    def __init__(self, path: str, versions: bytes) -> None:
        """`versions` has the version of each line of the file `path`, and is sorted."""
        self.path = path
        self._initial = versions
        self._line_offsets = array("q")
        self._repaired: dict[int, dict[bytes, int]] = {}
        """The line number of each version, for the blocks on which `_initial` is outdated."""
        self._found: dict[int, set[bytes]] = {}
        """The current versions on the blocks that may differ."""

    def observe(self, blocks: Collection[int], versions: Iterable[bytes]) -> None:
        """Records all versions that are now on these blocks."""
        self._found |= {block: set() for block in blocks}
        for version in versions:
            self._found[block_of(version)].add(version)

    def differences(self) -> tuple[list[bytes], list[int]]:
        """Returns the versions that are not saved rows, and the numbers of the lines that the table lacks."""
        added: list[bytes] = []
        missing: list[int] = []
        for block, found in self._found.items():
            expected = self._expected(block)
            added += found - expected.keys()
            missing += [expected[version] for version in expected.keys() - found]
        return added, sorted(missing)

    def record_repair(self, inserted: dict[bytes, int]) -> None:
        """Records that the added versions are deleted, and that the missing lines have these versions."""
        for block, found in self._found.items():
            expected = self._expected(block)
            self._repaired[block] = {version: expected[version] for version in found & expected.keys()}
        self._found.clear()
        for version, line in inserted.items():
            block = block_of(version)
            self._repaired[block] = self._expected(block)
            self._repaired[block][version] = line

    def read_lines(self, numbers: Iterable[int]) -> Iterator[bytes]:
        """Yields saved rows without their newlines. The server's user controls the file. Raises OSError."""
        with os.fdopen(os.open(self.path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            if not self._line_offsets:
                self._line_offsets = array("q", accumulate(map(len, file), initial=0))
            for number in numbers:
                file.seek(self._line_offsets[number])
                yield file.readline()[:-1]

    def _expected(self, block: int) -> dict[bytes, int]:
        if block in self._repaired:
            return self._repaired[block]
        lines = range(len(self._initial) // VERSION_BYTES)
        start = bisect_left(lines, block, key=self._initial_block)
        end = bisect_left(lines, block + 1, key=self._initial_block)
        return {self._initial_version(line): line for line in range(start, end)}

    def _initial_version(self, line: int) -> bytes:
        return self._initial[line * VERSION_BYTES : (line + 1) * VERSION_BYTES]

    def _initial_block(self, line: int) -> int:
        return block_of(self._initial_version(line))
