"""Unique IDs that sort by creation time and need no cluster: `uuid7()` and `ulid()`.

Both functions are thread-safe and fork-safe, and their results increase strictly within a process. The generator
classes take an explicit clock and randomness, for tests. `snowflakes.py` has the Snowflake IDs that kv coordinates.
"""

import os
import threading
from uuid import UUID

from orrery_client.fork_marker import fork_marker
from runtime.real import SystemClock, SystemRandomness
from structures.ids import (
    IdsExhausted,
    InvalidId,
    Snowflake,
    SnowflakeGenerator,
    Ulid,
    UlidGenerator,
    Uuid7,
    Uuid7Generator,
    parse_snowflake,
    parse_ulid,
    parse_uuid7,
)

__all__ = [
    "IdsExhausted",
    "InvalidId",
    "Snowflake",
    "SnowflakeGenerator",
    "Ulid",
    "UlidGenerator",
    "Uuid7",
    "Uuid7Generator",
    "parse_snowflake",
    "parse_ulid",
    "parse_uuid7",
    "ulid",
    "uuid7",
]


class _ProcessGenerators:
    """The generators that the threads of one process share."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.uuid7 = Uuid7Generator(SystemClock.wall_s, SystemRandomness().bytes)
        self.ulid = UlidGenerator(SystemClock.wall_s, SystemRandomness().bytes)
        self.pid = os.getpid()
        self.fork_marker = fork_marker()


_generators = _ProcessGenerators()


def _current() -> _ProcessGenerators:
    """Returns this process's generators. A forked child would otherwise repeat its parent's IDs."""
    global _generators
    if not _generators.fork_marker[0] and _generators.pid != os.getpid():
        _generators = _ProcessGenerators()
    return _generators


def uuid7() -> UUID:
    """Returns a new version 7 UUID (RFC 9562)."""
    generators = _current()
    with generators.lock:
        return UUID(generators.uuid7.next())


def ulid() -> str:
    """Returns a new ULID of 26 characters."""
    generators = _current()
    with generators.lock:
        return generators.ulid.next()
