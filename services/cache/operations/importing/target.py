"""The cache that receives an import."""

from collections import deque
from contextlib import suppress

from plugin.errors import OperatorError
from services.cache.commands.table import Argv
from services.cache.keyspace.memory import KEY_BYTES
from services.cache.operations.importing.connection import Connection, TlsFiles

BATCH_COMMANDS_MAX = 1000
BATCH_BYTES_MAX = 1 << 20
BATCHES_IN_FLIGHT_MAX = 2
EXPIRY_SUSPENSION_S = 300
"""Seconds for which each import batch suspends active expiry, so expiry resumes if the import is killed."""


class ImportTarget:
    """Sends commands in pipelined batches. Any method may raise OperatorError; `drain` raises pending errors.

    There is no retry: after a lost connection, it is unknown which commands of the last batches have run.
    """

    def __init__(self, url: str, tls: TlsFiles) -> None:
        self._connection = Connection(url, tls, "the cache")
        self.name = self._connection.name
        self._database = 0
        self._batch: list[Argv] = []
        self._batch_bytes = 0
        self._in_flight: deque[list[Argv]] = deque()
        self._transaction: list[Argv] | None = None
        """The acknowledged commands of the open MULTI transaction, or None outside a transaction."""
        self._is_expiry_suspended = False
        try:
            if self._connection.execute(b"COMMAND", b"INFO", b"IMPORT") == [None]:
                raise OperatorError(f"{self.name} is not an Orrery cache that supports imports; check --to", code=2)
            self._initial_evictions = self._count_evictions()
        except OperatorError:
            self._connection.close()
            raise

    def count_keys(self) -> int:
        self.drain()
        return count_keys(self._connection)

    def require_empty(self) -> None:
        """Raises OperatorError if the cache has keys."""
        if count := self.count_keys():
            raise OperatorError(f"{self.name} has {count:,} keys; use --flush to delete them or --merge to keep them")

    def require_no_eviction(self) -> None:
        """Raises OperatorError if the cache has evicted keys during the import, or is about to."""
        self.drain()
        if self._transaction is not None:
            return  # INFO would only be queued.
        memory = self._connection.info(b"memory")
        limit_bytes = int(memory["maxmemory"])
        may_evict = limit_bytes > 0 and memory["maxmemory_policy"] != "noeviction"
        is_full = int(memory["used_memory"]) + KEY_BYTES > limit_bytes
        has_evicted = self._count_evictions() > self._initial_evictions
        if has_evicted or (may_evict and is_full):
            raise OperatorError(f"{self.name} evicts keys, because the data exceeds its maxmemory; raise that limit")

    def _count_evictions(self) -> int:
        return int(self._connection.info(b"stats")["evicted_keys"])

    def flush_all(self) -> None:
        self._enqueue((b"FLUSHALL",))

    def select(self, database: int) -> None:
        if database != self._database:
            self._database = database
            self._enqueue((b"SELECT", b"%d" % database))
            self.drain()  # If the database does not exist, its keys must not land in another one.

    def apply(self, argv: Argv) -> None:
        """Queues a write command, MULTI or EXEC."""
        self._enqueue(argv if argv[0].upper() in {b"MULTI", b"EXEC"} else (b"IMPORT", b"APPLY", *argv))

    def suspend_expiry(self) -> None:
        """Suspends active key expiry in the target cache until `close`. Each sent batch renews the suspension."""
        self._is_expiry_suspended = True
        self._send_batch()

    def _enqueue(self, argv: Argv) -> None:
        self._batch.append(argv)
        self._batch_bytes += sum(map(len, argv))
        if len(self._batch) >= BATCH_COMMANDS_MAX or self._batch_bytes >= BATCH_BYTES_MAX:
            self._send_batch()

    def _send_batch(self) -> None:
        batch = self._batch
        self._batch = []
        self._batch_bytes = 0
        if self._is_expiry_suspended:
            batch.append((b"IMPORT", b"HOLD", b"%d" % EXPIRY_SUSPENSION_S))
        while len(self._in_flight) >= BATCHES_IN_FLIGHT_MAX:
            self._check_replies()
        self._connection.send(batch)
        self._in_flight.append(batch)

    def drain(self) -> None:
        """Waits until the cache has acknowledged all commands."""
        if self._batch:
            self._send_batch()
        while self._in_flight:
            self._check_replies()

    def _check_replies(self) -> None:
        batch = self._in_flight.popleft()
        replies = [self._connection.read_reply() for _ in batch]
        for argv, reply in zip(batch, replies, strict=True):
            name = argv[0].upper()
            self._raise_if_rejected(argv, reply)
            if name == b"MULTI":
                self._transaction = []
            elif name == b"EXEC":
                for queued, result in zip(self._transaction or (), reply, strict=True):
                    self._raise_if_rejected(queued, result)
                self._transaction = None
            elif self._transaction is not None:
                self._transaction.append(argv)

    def _raise_if_rejected(self, argv: Argv, reply: object) -> None:
        if isinstance(reply, Exception):
            name_and_key = argv[2:4] if argv[0] == b"IMPORT" else argv[:2]
            shown = b" ".join(word[:100] for word in name_and_key)
            quoted = repr(shown).removeprefix("b")
            raise OperatorError(f"{self.name} rejected {quoted}: {reply}")

    def close(self) -> None:
        """Resumes active expiry if possible, and closes the connection."""
        if self._is_expiry_suspended:
            with suppress(OperatorError):
                batch: list[Argv] = [(b"DISCARD",), (b"IMPORT", b"HOLD", b"0")]
                self._connection.send(batch)
                pending_replies = sum(map(len, self._in_flight)) + len(batch)
                for _ in range(pending_replies):
                    self._connection.read_reply()
        self._connection.close()


def count_keys(connection: Connection) -> int:
    """Returns the number of keys in all databases of a server."""
    total = 0
    for fields in connection.info(b"keyspace").values():
        keys_field, _, _ = fields.partition(",")
        total += int(keys_field.removeprefix("keys="))
    return total
