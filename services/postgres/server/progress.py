"""Observes a clone and the replay of WAL, so that `orrery up` waits for as long as they advance."""

import asyncio
import os
import re
import time
from collections.abc import Callable
from pathlib import Path

from cluster.external.directory import read_server_file
from runtime.real.keeper_process import descendants

SAMPLE_INTERVAL_S = 1.0
AGE_S_MAX = 5.0
_CLONE_LINE = re.compile(r"(\d{1,15})/(\d{1,15}) kB \(")
"""The output of `pg_basebackup --progress`."""
_REPLAY_TITLE = re.compile(rb"postgres: .*\bstartup +recovering [0-9A-F]{8}([0-9A-F]{8})([0-9A-F]{8})")
"""The startup process's title, with the name of a WAL file. A server in recovery may not accept queries yet."""


class Progress:
    """The latest step of a clone or a replay, in the format of `cluster.telemetry.StartProgress`."""

    def __init__(self) -> None:
        self._text = ""
        self._changed_s = 0.0

    @property
    def text(self) -> str:
        """The step and its position, or an empty string if it has not advanced recently."""
        return self._text if time.monotonic() - self._changed_s < AGE_S_MAX else ""

    def observe_output(self, line: str) -> None:
        if match := _CLONE_LINE.match(line):
            self._update(f"cloning the primary: byte {int(match[1]) * 1024:,} of {int(match[2]) * 1024:,}")

    async def observe_replay(self, is_ready: Callable[[], bool]) -> None:
        """Samples the position of the replay while the node is not ready. It finds none without /proc."""
        while True:
            await asyncio.sleep(SAMPLE_INTERVAL_S)
            if is_ready():
                continue
            for pid in descendants(os.getpid()):
                title = read_server_file(Path(f"/proc/{pid}/cmdline"))
                if match := _REPLAY_TITLE.match(title):
                    segment = int(match[1], 16) * 256 + int(match[2], 16)
                    self._update(f"replaying the WAL: segment {segment:,}")

    def _update(self, text: str) -> None:
        if text != self._text:
            self._changed_s = time.monotonic()
            self._text = text
