"""The console's history of the last 12 to 24 hours: one line of JSON every 30 seconds.

    {"moment": {"at_s": 1799000000.0, "requests": {"kv": 12.5}, "latency_s": {"kv": 0.0012}},
     "processes": [{"node": "kv-1", "state": "running", "pid": 4711, "role": "leader"}], "cuts": [], "lacks": {}}

Fields other than `moment` appear only in a file's first line and when they change. The idle console (`waiting.py`) also
writes the history, so this module keeps its imports minimal.
"""

import json
from collections.abc import Mapping
from pathlib import Path

LINES_MAX = 1440
"""Maximum lines per file. A full file is rotated to `.1`, replacing the previous one."""


class HistoryWriter:
    """Appends to the files in which the console records the history of the cluster."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lines: int | None = None
        """The number of lines in the current (not the rotated) history file, or None until they are counted."""
        self._condition: Mapping[str, object] | None = None

    @property
    def files(self) -> tuple[Path, Path]:
        """The two history files, older first."""
        return Path(f"{self._path}.1"), self._path

    def append(self, moment: Mapping[str, object], condition: Mapping[str, object]) -> None:
        """Appends one line to the console's history file. Raises OSError."""
        older, newer = self.files
        if self._lines is None:
            self._lines = newer.read_bytes().count(b"\n") if newer.exists() else 0
        if self._lines >= LINES_MAX:
            newer.replace(older)
            self._lines = 0
            self._condition = None
        line = {"moment": moment, **({} if condition == self._condition else condition)}
        with newer.open("a", encoding="utf-8") as file:
            file.write(f"{json.dumps(line, separators=(',', ':'))}\n")
        self._lines += 1
        self._condition = condition
