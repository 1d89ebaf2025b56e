"""The replica's side of Redis's replication protocol: a snapshot, then a stream of write commands."""

import os
import threading
import time
from collections.abc import Callable
from tempfile import TemporaryFile
from typing import BinaryIO

import hiredis

from plugin.errors import OperatorError
from services.cache.operations.importing.connection import RECEIVE_BYTES, TIMEOUT_S, Connection, encode_command

ACK_INTERVAL_S = 0.2
_MARK_BYTES = 40
_EOF_PREFIX = b"$EOF:"


def receive_snapshot(connection: Connection, file: BinaryIO, on_progress: Callable[[int], None]) -> tuple[int, bytes]:
    """Starts a full synchronization and writes the RDB file. Raises OperatorError.

    Returns the replication offset of the snapshot, and the bytes of the stream that were received with it.
    """
    connection.execute(b"REPLCONF", b"capa", b"eof", b"capa", b"psync2")
    # Without a version, Valkey 9 writes an old RDB version, which fails on field deadlines. Redis rejects the option.
    connection.send([(b"REPLCONF", b"version", b"9.0.0")])
    connection.read_reply()
    connection.send([(b"PSYNC", b"?", b"-1")])
    reply = connection.receive_line().split()
    if len(reply) != 3 or reply[0] != b"+FULLRESYNC" or not reply[2].isdigit():
        reason = b" ".join(reply).lstrip(b"-").decode(errors="replace")
        raise OperatorError(f"{connection.name} rejected PSYNC: {reason}")
    _, _replication_id, offset = reply
    header = connection.receive_line()
    rest = b""
    if header.startswith(b"$") and header[1:].isdigit():
        size = int(header[1:])
        while remaining := size - file.tell():
            file.write(connection.receive(min(remaining, RECEIVE_BYTES)))
            on_progress(file.tell())
    elif header.startswith(_EOF_PREFIX) and len(header) == len(_EOF_PREFIX) + _MARK_BYTES:
        eof_marker = header.removeprefix(_EOF_PREFIX)
        data = b""
        while (end := data.find(eof_marker)) < 0:
            # The last bytes are held back, because they may be the start of the marker.
            file.write(data[:-_MARK_BYTES])
            on_progress(file.tell())
            data = data[-_MARK_BYTES:] + connection.receive()
        file.write(data[:end])
        rest = data[end + _MARK_BYTES :]
    else:
        raise OperatorError(f"{connection.name} sent no snapshot: {header.decode(errors='replace')}")
    file.flush()
    return int(offset), rest


class CommandStream:
    """The commands that follow the snapshot.

    A thread spools them to a temporary file and sends acknowledgements. Otherwise the source would drop the connection
    for its output buffer limit or its timeout while the snapshot is being loaded.
    """

    def __init__(self, connection: Connection, offset: int, received: bytes) -> None:
        self.offset = offset
        """The replication offset after the last command that `read` returned."""
        self.acknowledged_offset = 0
        """The offset up to which the cache has acknowledged all writes. The source's WAIT and INFO see it."""
        self._connection = connection
        self._parser = hiredis.Reader()
        self._spool = TemporaryFile()  # noqa: SIM115  # Closed by `close`.
        self._read_position = 0
        self._write_position = 0
        """The size of the spool file. It is 0 if all data has been read, because `read` then truncates the file."""
        self._changed = threading.Condition()
        self._error: OperatorError | None = None
        self._is_closed = False
        self._append_to_spool(received)
        self._thread = threading.Thread(target=self._receive_loop, daemon=True)
        self._thread.start()

    def read(self, timeout_s: float) -> list[list[bytes]]:
        """Returns the next commands; none if nothing arrives in time. Raises OperatorError once the source is lost."""
        with self._changed:
            self._changed.wait_for(lambda: self._write_position or self._error, timeout_s)
            if not self._write_position and self._error is not None:
                raise self._error
            data = os.pread(self._spool.fileno(), RECEIVE_BYTES // 4, self._read_position)
            self._read_position += len(data)
            if self._write_position > 0 and self._read_position == self._write_position:
                self._spool.truncate(0)
                self._read_position = 0
                self._write_position = 0
        self._parser.feed(data)
        commands = list[list[bytes]]()
        try:
            while (argv := self._parser.gets()) is not False:
                if not isinstance(argv, list) or not argv or not all(type(word) is bytes for word in argv):
                    raise hiredis.ProtocolError("expected a command")
                self.offset += len(encode_command(argv))
                commands.append(argv)
        except hiredis.ProtocolError as error:
            raise OperatorError(f"{self._connection.name} sent an invalid replication stream: {error}") from error
        return commands

    def close(self) -> None:
        """Stops the thread and deletes the spool file."""
        self._is_closed = True
        self._thread.join()
        self._spool.close()

    def _append_to_spool(self, data: bytes) -> None:
        with self._changed:
            while data:
                written = os.pwrite(self._spool.fileno(), data, self._write_position)
                self._write_position += written
                data = data[written:]
            self._changed.notify()

    def _receive_loop(self) -> None:
        acknowledged_s = 0.0
        received_s = time.monotonic()
        try:
            while not self._is_closed:
                if time.monotonic() >= acknowledged_s + ACK_INTERVAL_S:
                    acknowledged_s = time.monotonic()
                    self._connection.send([(b"REPLCONF", b"ACK", b"%d" % self.acknowledged_offset)])
                if data := self._connection.receive_within(ACK_INTERVAL_S):
                    received_s = time.monotonic()
                    self._append_to_spool(data)
                elif time.monotonic() > received_s + TIMEOUT_S:
                    raise OperatorError(f"{self._connection.name} has sent nothing for {TIMEOUT_S:.0f} s")
        except (OperatorError, OSError) as error:
            with self._changed:
                if isinstance(error, OSError):
                    self._error = OperatorError(f"cannot write to the temporary directory: {error}")
                else:
                    self._error = OperatorError(str(error))
                self._changed.notify()
