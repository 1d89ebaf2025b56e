"""The phases of an import: load a snapshot, follow the source, cut over."""

import json
import math
import mmap
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO

from plugin.errors import OperatorError
from services.cache.operations.importing.commands import commands_for_record, without_trim_limit
from services.cache.operations.importing.connection import Connection, TlsFiles
from services.cache.operations.importing.source import CommandStream, receive_snapshot
from services.cache.operations.importing.target import ImportTarget, count_keys
from services.cache.rdb.files import LibraryRecord, RdbFile
from services.cache.rdb.primitives import MalformedRdb
from services.cache.rdb.values import VERSION_7_0

PROGRESS_INTERVAL_S = 2.0
POLL_INTERVAL_S = 0.1
QUIET_S = 1.0
"""Seconds without any write to the source after which the cut-over completes."""

_SKIPPED = frozenset({b"PING", b"REPLCONF", b"PUBLISH", b"SPUBLISH"})
_NOT_CLIENT_WRITES = frozenset({b"DEL", b"UNLINK", b"HDEL", b"MULTI", b"EXEC"})
"""Commands that an idle source sends when keys and fields expire. They do not delay the cut-over."""


class ImportReport:
    """Counts the imported keys, libraries and commands, and prints the progress and the result."""

    def __init__(self, *, as_json: bool) -> None:
        self.keys = self.expired_keys = self.libraries = self.commands = 0
        self._as_json = as_json
        self._due_s = time.monotonic() + PROGRESS_INTERVAL_S
        self._last = ""

    @property
    def is_progress_due(self) -> bool:
        return time.monotonic() >= self._due_s

    def print(self, line: str) -> None:
        """Prints a line of progress, unless it repeats the previous one."""
        self._due_s = time.monotonic() + PROGRESS_INTERVAL_S
        if line != self._last:
            self._last = line
            print(line, file=sys.stderr if self._as_json else sys.stdout, flush=True)

    def finish(self, line: str, **more: int) -> None:
        counts = {name: getattr(self, name) for name in ("keys", "expired_keys", "libraries", "commands")}
        print(json.dumps(counts | more) if self._as_json else line)


def import_file(path: str, target: ImportTarget, report: ImportReport, *, flush: bool) -> None:
    """Loads an RDB file. The cache is not changed unless the file's checksum is correct. Raises OperatorError."""
    try:
        with Path(path).open("rb") as file, _open_rdb(file, path) as snapshot, _report_incomplete_on_error():
            _load_snapshot(snapshot, target, report, flush=flush, now_ms=time.time() * 1000)
    except OSError as error:
        raise OperatorError(f"cannot read {path}: {error.strerror or error}", code=2) from error
    report.finish(
        f"Imported {report.keys:,} keys and {report.libraries:,} function libraries; "
        f"skipped {report.expired_keys:,} expired keys."
    )


def migrate(
    url: str, tls: TlsFiles, target: ImportTarget, report: ImportReport, *, flush: bool, cut_over: bool
) -> None:
    """Copies a running server and follows it until the cut-over. Raises OperatorError."""
    with ExitStack() as stack:
        link = stack.enter_context(closing(Connection(url, tls, "the source")))
        report.print(f"Requesting a snapshot from {link.name}.")

        def on_progress(size: int) -> None:
            if report.is_progress_due:
                report.print(f"Receiving the snapshot: {size / 1e6:,.0f} MB")

        with TemporaryFile() as file:
            offset, received = receive_snapshot(link, file, on_progress)
            stream = stack.enter_context(closing(CommandStream(link, offset, received)))
            with _open_rdb(file, "the snapshot") as snapshot:
                if snapshot.version < VERSION_7_0:  # Older servers replicate relative times and whole scripts.
                    raise OperatorError("a live migration needs Redis 7.0 or later; import an RDB file instead")
                with _report_incomplete_on_error():
                    target.suspend_expiry()
                    _load_snapshot(snapshot, target, report, flush=flush, now_ms=-math.inf)
                # A source that is a replica itself does not repeat SELECT.
                target.select(int(snapshot.auxiliary.get(b"repl-stream-db", 0)))
        report.print(f"Loaded {report.keys:,} keys. Applying the writes that followed the snapshot.")
        with _report_incomplete_on_error():
            control = stack.enter_context(closing(Connection(url, tls, "the source")))
            _ReplicationFollower(control, stream, target, report).run(cut_over=cut_over)
            target.require_no_eviction()
        source_keys = count_keys(control)
        cache_keys = target.count_keys()
    report.finish(
        f"Cut-over complete: the source has {source_keys:,} keys and the cache {cache_keys:,}. "
        f"Point your clients at {target.name}.",
        source_keys=source_keys,
        cache_keys=cache_keys,
    )


@contextmanager
def _open_rdb(file: BinaryIO, name: str) -> Iterator[RdbFile]:
    with ExitStack() as stack:
        is_empty = not file.seek(0, 2)
        data = b"" if is_empty else stack.enter_context(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        try:
            snapshot = RdbFile(data)
        except MalformedRdb as error:
            raise OperatorError(f"cannot import {name}: {error}") from error
        yield snapshot


@contextmanager
def _report_incomplete_on_error() -> Iterator[None]:
    advice = "The import is incomplete. Run it again with --flush or --merge."
    try:
        yield
    except (OperatorError, MalformedRdb) as error:
        raise OperatorError(f"{error}\n{advice}") from error
    except KeyboardInterrupt:
        raise OperatorError(f"interrupted\n{advice}", code=130) from None


def _load_snapshot(
    snapshot: RdbFile, target: ImportTarget, report: ImportReport, *, flush: bool, now_ms: float
) -> None:
    """Sends the libraries and keys of an RDB snapshot to `target`, except keys that expire by `now_ms`."""
    if flush:
        target.flush_all()
    for record in snapshot.records():
        if isinstance(record, LibraryRecord):
            target.apply((b"FUNCTION", b"LOAD", b"REPLACE", record.code))
            report.libraries += 1
        elif record.deadline_ms is not None and record.deadline_ms <= now_ms:
            report.expired_keys += 1
        else:
            target.select(record.database)
            for argv in commands_for_record(record):
                target.apply(argv)
            report.keys += 1
        if report.is_progress_due:
            report.print(f"Loading: {100 * snapshot.position // snapshot.size}%, {report.keys:,} keys")
    target.require_no_eviction()


class _ReplicationFollower:
    """Applies the replication stream, and decides when the cut-over is complete."""

    def __init__(self, control: Connection, stream: CommandStream, target: ImportTarget, report: ImportReport) -> None:
        self._control = control
        self._stream = stream
        self._target = target
        self._report = report
        self._is_in_transaction = False
        self._written_s = time.monotonic()
        """The monotonic time in seconds at which the import last applied a client write from the source."""
        self._is_cut_over_requested = False

    def run(self, *, cut_over: bool) -> None:
        """Applies the source's replication stream until cutover, when the cache has all writes of the idle source."""
        self._catch_up()
        if not cut_over:
            with self._cut_over_on_sigint():
                self._report.print("In sync. To cut over, stop all writes to the source, then press Ctrl-C.")
                while not self._is_cut_over_requested:
                    self._apply_next_batch()
        self._report.print("Cutting over: waiting until the source receives no more writes. Ctrl-C aborts.")
        self._written_s = time.monotonic()
        while True:
            self._apply_next_batch()
            if time.monotonic() >= self._written_s + QUIET_S:
                written_s = self._written_s
                self._catch_up()
                if self._written_s == written_s:
                    return

    @contextmanager
    def _cut_over_on_sigint(self) -> Iterator[None]:
        def on_sigint(*_: object) -> None:
            self._is_cut_over_requested = True

        previous = signal.signal(signal.SIGINT, on_sigint)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, previous)

    def _source_offset(self) -> int:
        return int(self._control.info(b"replication")["master_repl_offset"])

    def _catch_up(self) -> None:
        """Waits until the cache has acknowledged all commands that the source had executed before this call."""
        offset = self._source_offset()
        while self._stream.acknowledged_offset < offset or self._is_in_transaction:
            self._apply_next_batch()

    def _apply_next_batch(self) -> None:
        stream = self._stream
        target = self._target
        report = self._report
        for argv in stream.read(POLL_INTERVAL_S):
            self._apply(argv)
        if report.is_progress_due:
            target.suspend_expiry()
            target.require_no_eviction()
            lag = max(self._source_offset() - stream.offset, 0)  # This also keeps the connection from timing out.
            report.print(f"Following: {report.commands:,} commands applied, {lag:,} bytes behind")
        target.drain()
        if not self._is_in_transaction:
            stream.acknowledged_offset = stream.offset

    def _apply(self, argv: list[bytes]) -> None:
        name = argv[0].upper()
        if name == b"SELECT":
            self._target.select(int(argv[1]))
        elif name not in _SKIPPED:
            self._target.apply(without_trim_limit(argv) if name in {b"XADD", b"XTRIM"} else argv)
            self._report.commands += 1
            if name in {b"MULTI", b"EXEC"}:
                self._is_in_transaction = name == b"MULTI"
            if name not in _NOT_CLIENT_WRITES:
                self._written_s = time.monotonic()
