"""Replicated data is independent of the setting `cache.databases`, which can have been higher when it was written."""

import pytest

from services.cache.isolation.merging import OfflineLogEntry, merge_entries
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot, load_databases
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.replication.apply import EffectApplier
from services.cache.replication.change_history import ChangeHistory, encode_effects
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness, databases_of

WRITES = [
    "SET keep 1; SWAPDB 0 31; SWAPDB 31 5; FLUSHDB",
    "SET keep 1; MOVE keep 31",
    "SET keep 1; COPY keep copy DB 31",
    "SELECT 31; SET keep 1; RPUSH list a; SELECT 20; SET other 1; FLUSHDB",
    "SELECT 31; SET gone 1; SELECT 0; FLUSHALL; SET keep 1",
]


def new_client(databases):
    clock = ManualClock()
    return Client(Node(clock, SeededRandomness(), databases), clock)


def write(commands):
    client = new_client(32)
    effects = []
    client.node.set_journal(effects.extend)
    for command in commands.split("; "):
        client(*command.split())
    assert databases_of(client.node)
    return client.node, effects


async def copy_by_snapshot(source, target):
    async def chunks():
        snapshot = KeyspaceSnapshot(source.keyspace)
        for chunk in snapshot:
            yield chunk
        snapshot.close()

    target.keyspace.replace_databases(await load_databases(target.keyspace, chunks()))


def keys_of(node):
    return {number: sorted(keys) for number, keys in databases_of(node).items()}


@pytest.mark.parametrize("commands", WRITES)
async def test_a_node_with_fewer_databases_keeps_all_keys(commands):
    primary, effects = write(commands)
    replayed = new_client(16)
    restored = new_client(16)
    list(EffectApplier(replayed.node).apply(encode_effects(effects)))
    await copy_by_snapshot(replayed.node, restored.node)
    assert keys_of(replayed.node) == keys_of(restored.node) == keys_of(primary)
    for command in ("SELECT 31", "SWAPDB 0 31", "MOVE keep 31", "COPY keep copy DB 31", "SELECT 16"):
        with pytest.raises(CommandError, match="DB index is out of range"):
            restored(*command.split())


def test_a_node_with_fewer_databases_merges_all_writes():
    node = new_client(16).node
    merge_entries(node, ChangeHistory(), 1, [OfflineLogEntry(2, 1, [(31, [b"SET", b"keep", b"1"])])])
    assert keys_of(node) == {31: [b"keep"]}
