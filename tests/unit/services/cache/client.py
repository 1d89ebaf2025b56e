"""An in-process client for testing cache commands."""

import random
from typing import Any

from services.cache.commands.table import BlockOnKeys
from services.cache.dispatch.session import Session
from services.cache.keyspace.buckets import distinct_buckets
from services.cache.node import Node


class ManualClock:
    """A clock that advances only when the test sets it."""

    def __init__(self) -> None:
        self.now_s = 1_700_000_000.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


class SeededRandomness:
    """A deterministic source of randomness."""

    def __init__(self, seed: int = 1) -> None:
        self._random = random.Random(seed)

    def random(self) -> float:
        return self._random.random()

    def integer(self, low: int, high: int) -> int:
        return self._random.randrange(low, high)

    def bytes(self, length: int) -> bytes:
        return self._random.randbytes(length)


class Client:
    """Runs commands: `client("SET", "a", 1)` returns the reply or raises CommandError."""

    def __init__(self, node: Node, clock: ManualClock) -> None:
        self.node = node
        self.clock = clock
        self.pushed: list[Any] = []
        """Push messages received from the node."""
        self.session = Session(node, len(node.sessions) + 1, push=self.pushed.append)
        node.sessions[self.session.id] = self.session

    def __call__(self, *argv: str | bytes | float) -> Any:
        self.node.keyspace.update_time()
        reply = self.node.run(self.session, self.encode_args(argv))
        assert not isinstance(reply, BlockOnKeys), f"{argv} waits"
        return reply

    def call_blocking(self, *argv: str | bytes | float) -> Any:
        """Runs a command that must block, and returns the future of its reply."""
        self.node.keyspace.update_time()
        encoded = self.encode_args(argv)
        reply = self.node.run(self.session, encoded)
        assert isinstance(reply, BlockOnKeys), f"{argv} does not wait: {reply!r}"
        return self.node.block(self.session, encoded, reply)

    def new_client(self) -> "Client":
        """Returns a new client of the same node."""
        return Client(self.node, self.clock)

    @staticmethod
    def encode_args(words: tuple[str | bytes | float, ...]) -> list[bytes]:
        return [word if isinstance(word, bytes) else str(word).encode() for word in words]


def databases_of(node: Node) -> dict[int, dict[bytes, tuple[Any, float | None]]]:
    """Returns all unexpired keys of a node with their values and expiration times."""
    node.keyspace.update_time()
    return {
        database.number: {
            key: (value, database.deadlines.get(key))
            for _, bucket in distinct_buckets(database.slots)
            for key, value in bucket.items()
            if (database.deadlines.get(key) or node.keyspace.now_ms + 1) > node.keyspace.now_ms
        }
        for database in node.keyspace.databases
        if len(database)
    }
