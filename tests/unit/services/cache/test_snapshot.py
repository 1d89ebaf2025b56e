"""Tests that restoring a snapshot reproduces the source node's state."""

import asyncio
import tracemalloc
from collections.abc import AsyncIterator

import pytest

from cluster.raft.driver.snapshots import CHUNK_BYTES_MAX
from services.cache.node import Node
from services.cache.replication import large_chunks
from services.cache.replication.roles import Event
from services.cache.replication.snapshot import CacheStateMachine
from services.cache.replication.state import BeginEpoch, CacheState
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness, databases_of

LIBRARY = "#!lua name=mine\nredis.register_function('twice', function(keys, words) return 2 * words[1] end)"


def test_snapshot_contains_keys_and_server_state(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    # The list exceeds the limit of a chunk. Both sizes shrink by the same factor as the size of a piece.
    chunk_bytes_max = CHUNK_BYTES_MAX // 16
    monkeypatch.setattr(large_chunks, "PIECE_BYTES", large_chunks.PIECE_BYTES // 16)
    client("SET", "a", 1)
    client("ZADD", "z", 1.5, "m")
    client("XADD", "s", "1-1", "field", "value")
    client("RPUSH", "queue", *[bytes([number]) * (chunk_bytes_max // 64) for number in range(70)])
    client("PEXPIRE", "a", 100_000)
    client("FUNCTION", "LOAD", LIBRARY)
    digest = client("SCRIPT", "LOAD", "#!lua flags=no-writes\nreturn 42")
    client("CONFIG", "SET", "slowlog-max-len", 7)
    client("ACL", "SETUSER", "worker", "on", ">secret", "~job:*", "+@list", "-lpop", "(%R~* +get)")
    machine = CacheStateMachine(CacheState(client.node))
    BeginEpoch(7, 2, "10.0.0.2:6383").apply(machine.state)
    clock = ManualClock()
    other = CacheStateMachine(CacheState(Node(clock, SeededRandomness())))

    async def restore() -> None:
        async def chunks() -> AsyncIterator[bytes]:
            for chunk in machine.snapshot():
                assert len(chunk) <= chunk_bytes_max
                yield chunk

        await other.restore(chunks())

    asyncio.run(restore())
    assert databases_of(other.state.node) == databases_of(client.node)
    assert (other.state.epoch, other.state.primary, other.state.address) == (7, 2, "10.0.0.2:6383")
    restored = Client(other.state.node, clock)
    assert restored("FCALL", "twice", 0, 21) == restored("EVALSHA", digest, 0) == 42
    assert restored("CONFIG", "GET", "slowlog-max-len") == {b"slowlog-max-len": b"7"}
    assert restored("ACL", "LIST") == client("ACL", "LIST")
    assert restored("AUTH", "worker", "secret") == "OK"


def test_restore_emits_start_and_end_events(client: Client) -> None:
    machine = CacheStateMachine(CacheState(client.node))
    events = []
    machine.state.notify = lambda event: events.append((event, len(client.node.keyspace.databases[0])))
    client("SET", "a", 1)

    async def restore() -> None:
        async def nothing() -> AsyncIterator[bytes]:
            for chunk in list[bytes]():
                yield chunk

        await machine.restore(nothing())

    asyncio.run(restore())
    assert events == [(Event.RESTORE_STARTED, 1), (Event.RESTORED, 0)]
    client("SET", "a", 1)


def test_a_restore_frees_the_old_keys_before_it_loads_the_new_ones() -> None:
    clock = ManualClock()
    node = Node(clock, SeededRandomness())
    machine = CacheStateMachine(CacheState(node))
    for number in range(100):
        node.keyspace.databases[0].put(b"%d" % number, bytes(100_000))
    chunks = list(machine.snapshot())

    async def read() -> AsyncIterator[bytes]:
        for chunk in chunks:
            assert node.is_partly_applied  # Readers are redirected.
            yield chunk

    tracemalloc.start()
    try:
        for _ in range(2):
            asyncio.run(machine.restore(read()))
        size, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(node.keyspace.databases[0]) == 100
    assert peak < size + 8_000_000  # The empty databases take 4 MB, and a second copy would take 10 MB more.
