"""Digests depend on the contents of keys, and on nothing else."""

import os
import subprocess
import sys

import pytest

from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot
from services.cache.node import Node
from services.cache.replication.digest import KeyDigests
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness


def digests_after(*commands):
    clock = ManualClock()
    client = Client(Node(clock, SeededRandomness()), clock)
    for argv in commands:
        client(*(argv.split() if isinstance(argv, str) else argv))
    digests = KeyDigests(KeyspaceSnapshot(client.node.keyspace))
    list(digests.compute_in_steps())
    return b"".join(digests.result()).hex()


def large_values(step=1):
    numbers = range(500)[::step]
    return digests_after(
        *(("HSET", "hash", f"field:{number}", number) for number in numbers),
        *(("SADD", "set", f"member:{number}") for number in numbers),
        *(("ZADD", "zset", number % 7, f"member:{number}") for number in numbers),
        ("SORT", "set", "BY", "nosort", "STORE", "list"),
    )


@pytest.mark.slow
def test_digests_do_not_depend_on_the_hash_seed_or_on_insertion_order():
    command = (sys.executable, "-c", f"from {__name__} import large_values; print(large_values())")
    other = subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "4711"}, text=True)
    assert other.strip() == large_values() == large_values(-1)


def test_different_contents_have_different_digests():
    contents = [
        ["SET k a"],
        ["SET k b"],
        ["SET j a"],
        ["SET k a EX 100"],
        ["SELECT 1", "SET k a"],
        ["SADD k a"],
        ["SADD k a b"],
        ["SADD k b"],
        [("HSET", "k", "a", "")],
        ["HSET k a 1 b 2"],
        ["HSET k a 2 b 1"],
        ["HSET k 1 a 2 b"],
        ["RPUSH k a b"],
        ["RPUSH k b a"],
        ["RPUSH k ab"],
        ["ZADD k 1 a"],
        ["ZADD k 2 a"],
        ["XADD k 1-1 a b"],
        ["XADD k 1-2 a b"],
    ]
    assert len({digests_after(*commands) for commands in contents}) == len(contents)
