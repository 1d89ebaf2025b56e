"""Fixtures for an in-memory cache node and its client.

After each test, the recorded effects are replayed on a replica at a later time. Both nodes must reach the same state.
"""

from collections.abc import Iterator

import pytest

from services.cache.commands.table import lookup_command
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Effect
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot
from services.cache.node import Node
from services.cache.replication.apply import EffectApplier, join_string_writes
from services.cache.replication.change_history import encode_effects, split_into_changes
from services.cache.replication.digest import KeyDigests
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness, databases_of


def digests_of(node: Node) -> list[bytes]:
    """Returns the digests that the replica consistency check compares."""
    keys = KeyspaceSnapshot(node.keyspace)
    digests = KeyDigests(keys)
    list(digests.compute_in_steps())
    keys.close()
    return digests.result()


@pytest.fixture
def client() -> Iterator[Client]:
    clock = ManualClock()
    node = Node(clock, SeededRandomness())
    effects: list[Effect] = []
    node.set_journal(effects.extend)
    client = Client(node, clock)
    yield client
    clock.now_s += 0.5
    copy = Node(clock, SeededRandomness(seed=2))
    copy.is_replicated = True
    session = Session(copy, 0)
    copy.keyspace.now_ms = 0  # As on a real replica, nothing expires while effects are applied.
    for number, argv in effects:
        assert all(unit.words for unit in split_into_changes(argv))
        session.database = copy.keyspace.databases[number]
        copy.call(session, lookup_command(argv), argv)
    replica = Node(clock, SeededRandomness(seed=3))
    replica.is_replicated = True
    list(EffectApplier(replica).apply(encode_effects(join_string_writes(effects))))
    replica.keyspace.now_ms = copy.keyspace.now_ms
    assert digests_of(replica) == digests_of(node)
    clock.now_s += 0.5
    assert databases_of(copy) == databases_of(node)
    assert digests_of(copy) == digests_of(node)
