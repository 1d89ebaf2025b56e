"""Makes the server's `now()` follow `orrery clock`, with the library of clock.c.

The server gets the library and the offset as files in memory. No restore replaces them, and they need no directory that
allows execution. Decision: docs/decisions/0210-clock-offset.md.
"""

import asyncio
import logging
import mmap
import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path

from cluster.clock.offset_file import read_offset_s, write_offset
from cluster.external.initial_cache import cache_directory, store_archive
from cluster.service import Process
from runtime.clock_offset import Stage, Unfinished
from services.postgres.server.instance import CONNECTION_ERRORS, Instance

SOURCE = Path(__file__).with_suffix(".c")
_SHARED_BYTES = 16
_OFFSET_US = 0
_IS_LOADED = 1
"""The positions of the fields of `shared` in SOURCE."""
_END_WAITS = """
    SELECT pg_reload_conf();
    SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'
"""
"""After a jump back, autovacuum and pg_sleep would wait for it to return. A reload reschedules autovacuum."""

_log = logging.getLogger(__name__)


class ServerClock:
    """Stores the clock's offset with the node's data, and passes it to the server."""

    def __init__(self, process: Process, instance: Instance) -> None:
        self._offset = process.clock_offset
        self._disk = process.disk
        self._instance = instance
        self._files = ExitStack()
        self._shared = memoryview(bytes(_SHARED_BYTES)).cast("q")
        """The memory that the library reads. Without a library, it is read-only."""
        self._problem = "the server has not loaded Orrery's library; see `orrery logs postgres`"
        """The reason to report if the library is not loaded."""

    async def open(self) -> None:
        """Applies the stored offset. It must precede the start of the server. Raises FatalError, OSError."""
        if not self._offset.is_adjustable:
            return
        await self._offset.add_store(await read_offset_s(self._disk), self._store)
        self._offset.on_advance(Stage.EXPIRY, self._report_real_time)
        if not self._instance.section.follows_clock:
            self._problem = "postgres.follows_clock is off"
        elif sys.platform != "linux":
            self._problem = "that needs Linux"
        elif library := await asyncio.to_thread(_read_or_compile_library):
            self._share("LD_PRELOAD", library)
            descriptor = self._share("ORRERY_CLOCK_FILE", bytes(_SHARED_BYTES))
            self._shared = memoryview(mmap.mmap(descriptor, _SHARED_BYTES)).cast("q")
            self._publish(self._offset.offset_s)
        else:
            self._problem = "that needs a C compiler; install the packages gcc and libc6-dev"

    def close(self) -> None:
        self._files.close()

    def _share(self, variable: str, content: bytes) -> int:
        """Creates a file that the server finds through a variable, and returns its descriptor."""
        descriptor = os.memfd_create(variable)
        self._files.callback(os.close, descriptor)
        os.write(descriptor, content)
        self._instance.server_files[variable] = f"/proc/self/fd/{descriptor}"
        return descriptor

    def _publish(self, offset_s: float) -> None:
        if not self._shared.readonly:
            self._shared[_OFFSET_US] = round(offset_s * 1e6)

    async def _store(self, offset_s: float) -> None:
        await write_offset(self._disk, offset_s)
        self._publish(offset_s)
        if self._shared[_IS_LOADED] and offset_s < self._offset.offset_s:
            with suppress(*CONNECTION_ERRORS):  # The restore restarts a server that does not respond.
                async with self._instance.connect() as connection:
                    await connection.execute(_END_WAITS)

    async def _report_real_time(self) -> Unfinished | None:
        if self._shared[_IS_LOADED]:
            return None
        return Unfinished(real_time={"postgres": f"`now()`: {self._problem}"})


def _read_or_compile_library() -> bytes:
    """Returns the library, or nothing if it cannot be compiled."""
    directory = cache_directory("postgres", "clock")
    name = f"{os.uname().machine}-{sha256(SOURCE.read_bytes()).hexdigest()[:16]}.so"
    if directory is not None:
        with suppress(OSError):
            return (directory / name).read_bytes()
    with tempfile.TemporaryDirectory() as scratch:
        library = Path(scratch, name)
        try:
            command = ["cc", "-shared", "-fPIC", "-O2", "-o", str(library), str(SOURCE)]
            subprocess.run(command, capture_output=True, check=True)
        except (OSError, subprocess.CalledProcessError) as error:
            _log.info("cannot compile the clock's library", extra={"reason": str(getattr(error, "stderr", error))})
            return b""
        if directory is not None:
            store_archive(library, directory / name)
        return library.read_bytes()
