"""One worker's copies of carts. Each change is fsynced before its method returns."""

import fcntl
import os
import secrets
import sqlite3
import threading
from pathlib import Path

from examples.cart.cart import Change, reconcile
from examples.web import RequestError
from orrery_client.crdt import SiblingSet

CART_BYTES_MAX = 64 << 10


class Replica:
    def __init__(self, worker: str, directory: Path) -> None:
        """Opens the worker's database. Raises BlockingIOError if another process has it open."""
        directory.mkdir(parents=True, exist_ok=True)
        self._directory = os.open(directory, os.O_RDONLY)
        fcntl.flock(self._directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self.worker = worker
        self._lock = threading.Lock()
        self._db = sqlite3.connect(directory / "carts.db", isolation_level=None, check_same_thread=False)
        self._db.executescript("""
            PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
            CREATE TABLE IF NOT EXISTS carts (name TEXT PRIMARY KEY, writer TEXT, state BLOB, is_hint INTEGER);
            CREATE INDEX IF NOT EXISTS hints ON carts (is_hint);
        """)

    def close(self) -> None:
        self._db.close()
        os.close(self._directory)

    def exchange(self, name: str, received: SiblingSet, change: Change | None, is_hint: bool) -> SiblingSet:
        """Merges `received` into the local copy, applies `change` if there is one, and returns the stored state.

        Raises RequestError with status 507 if the disk is full and nothing was stored, or 500 for other storage errors.
        """
        try:
            return self._exchange(name, received, change, is_hint)
        except sqlite3.DatabaseError as error:
            status = 507 if error.sqlite_errorcode == sqlite3.SQLITE_FULL else 500
            raise RequestError(status, f"the database of {self.worker} failed: {error}") from error

    def _exchange(self, name: str, received: SiblingSet, change: Change | None, is_hint: bool) -> SiblingSet:
        with self._lock:
            row = self._db.execute("SELECT writer, state FROM carts WHERE name = ?", (name,)).fetchone()
            # A new row gets a new writer ID: a row deleted after a handoff may have issued dots under the old one.
            writer = row[0] if row else f"{self.worker}.{secrets.token_hex(6)}"
            stored = SiblingSet.from_bytes(row[1]) if row else SiblingSet()
            state = stored.merge(received)
            cart = reconcile(state)  # Rejects a malformed sibling before it is stored.
            if change is not None:
                value = cart.apply(writer, change).to_bytes()
                if len(value) > CART_BYTES_MAX and change.action != "remove":
                    raise RequestError(413, f"a cart is limited to {CART_BYTES_MAX} bytes; remove an item first")
                state = state.put(writer, value, state.context)
            if state != stored:
                self._db.execute("REPLACE INTO carts VALUES (?, ?, ?, ?)", (name, writer, state.to_bytes(), is_hint))
            return state

    def hints(self) -> list[tuple[str, bytes]]:
        """Returns the name and state of each cart that this worker stores on behalf of an unreachable owner."""
        with self._lock:
            return self._db.execute("SELECT name, state FROM carts WHERE is_hint = 1").fetchall()

    def delete_hint(self, name: str, delivered: bytes) -> int:
        """Deletes a hinted copy unless it has changed since it was delivered. Returns the number of rows deleted."""
        with self._lock:
            return self._db.execute("DELETE FROM carts WHERE name = ? AND state = ?", (name, delivered)).rowcount
