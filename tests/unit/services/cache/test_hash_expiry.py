"""Hash field expiration. The `client` fixture also replays every test's effects on a replica and compares the data."""

import pytest

from services.cache.commands.table import lookup_command
from services.cache.isolation.merging import mergeable_effects
from services.cache.keyspace.slots import SHARDS
from services.cache.node import Node
from services.cache.rdb.values import decode_value, encode_value
from services.cache.replication.digest import value_digest
from services.cache.replication.snapshot import CacheStateMachine
from services.cache.replication.state import CacheState
from services.cache.values.hash import Hash
from tests.unit.services.cache.client import Client


def stored(client, key=b"h"):
    return client.session.database.bucket_of(key).get(key)


def expire_actively(client, limit=100):
    client.node.keyspace.update_time()
    is_more = client.node.keyspace.expire_due(limit)
    client.node.flush_effects()
    return is_more


def record_effects(client):
    effects = []
    journal = client.node.journal
    client.node.journal = lambda batch: (effects.extend(argv for _, argv in batch), journal(batch))
    return effects


@pytest.fixture
def expired(client):
    """A client whose hash `h` has the expired field `gone` and the persistent field `kept`."""
    client("HSET", "h", "gone", 5, "kept", 2)
    assert client("HEXPIRE", "h", 10, "FIELDS", 2, "gone", "missing") == [1, -2]
    client.clock.now_s += 9.5
    assert client("HTTL", "h", "FIELDS", 2, "gone", "kept") == [1, -1]
    client.clock.now_s += 0.5
    return client


READS = [
    (("HGET", "h", "gone"), None),
    (("HMGET", "h", "gone", "kept"), [None, b"2"]),
    (("HGETALL", "h"), {b"kept": b"2"}),
    (("HKEYS", "h"), [b"kept"]),
    (("HLEN", "h"), 1),
    (("HEXISTS", "h", "gone"), 0),
    (("HSTRLEN", "h", "gone"), 0),
    (("HRANDFIELD", "h", -3), [b"kept"] * 3),
    (("HSCAN", "h", 0), [b"0", [b"kept", b"2"]]),
    (("HPTTL", "h", "FIELDS", 2, "gone", "kept"), [-2, -1]),
]
WRITES = [
    (("HSET", "h", "gone", 1), 1),
    (("HSETNX", "h", "gone", 1), 1),
    (("HINCRBY", "h", "gone", 1), 1),
    (("HINCRBYFLOAT", "h", "gone", 1), b"1"),
    (("HDEL", "h", "gone"), 0),
    (("HPERSIST", "h", "FIELDS", 1, "gone"), [-2]),
    (("HEXPIRE", "h", 100, "XX", "FIELDS", 2, "gone", "kept"), [-2, 0]),
    (("HGETEX", "h", "PERSIST", "FIELDS", 1, "gone"), [None]),
    (("HGETDEL", "h", "FIELDS", 1, "gone"), [None]),
    (("HSETEX", "h", "FNX", "KEEPTTL", "FIELDS", 1, "gone", 1), 1),
]


@pytest.mark.slow
@pytest.mark.parametrize(("words", "reply"), READS + WRITES)
def test_no_command_sees_an_expired_field(expired, words, reply):
    assert expired(*words) == reply
    expire_actively(expired)
    assert type(stored(expired)) is Hash


@pytest.mark.parametrize(("words", "reply"), READS)
def test_a_node_that_does_not_serve_the_key_hides_expired_fields_and_keeps_them(expired, words, reply):
    keyspace = expired.node.keyspace
    keyspace.served_shards = bytes(SHARDS + 1)
    keyspace.update_time()
    argv = expired.encode_args(words)
    assert expired.node.execute(expired.session, lookup_command(argv), argv) == reply  # As after READONLY.
    expire_actively(expired)
    assert b"gone" in stored(expired)
    keyspace.served_shards = None
    expired.session.database.field_deadlines.requeue_skipped_buckets()
    expire_actively(expired)
    assert b"gone" not in stored(expired)


def test_sort_does_not_see_an_expired_field(expired):
    expired("RPUSH", "names", "h")
    assert expired("SORT", "names", "BY", "nosort", "GET", "*->gone", "GET", "*->kept") == [None, b"2"]


def test_active_expiry_is_bounded_and_removes_the_key_with_its_last_field(client):
    client("HSETEX", "h", "PX", 5, "FIELDS", 250, *range(500))
    client("CONFIG", "SET", "notify-keyspace-events", "EA")
    listener = client.new_client()
    listener("PSUBSCRIBE", "*")
    client.clock.now_s += 1
    assert expire_actively(client)
    assert len(stored(client)) == 150
    assert [expire_actively(client), expire_actively(client), client("DBSIZE")] == [True, False, 0]
    assert [message[2].partition(b":")[2] for message in listener.pushed] == [b"hexpired"] * 3 + [b"del"]
    assert not client.session.database.field_deadlines


@pytest.mark.parametrize(
    ("words", "database", "key"),
    [
        (("RENAME", "h", "g"), 0, "g"),
        (("COPY", "h", "g"), 0, "g"),
        (("MOVE", "h", 1), 1, "h"),
        (("SWAPDB", 0, 2), 2, "h"),
    ],
)
def test_deadlines_follow_the_hash(client, words, database, key):
    client("HSETEX", "h", "EX", 10, "FIELDS", 1, "f", "v")
    client(*words)
    client("SELECT", database)
    assert client("HTTL", key, "FIELDS", 1, "f") == [10]
    client.clock.now_s += 10
    expire_actively(client)
    assert client("DBSIZE") == 0


def test_field_expiry_does_not_affect_overwritten_key(client):
    client("HSETEX", "h", "EX", 10, "FIELDS", 1, "f", "v")
    client("SET", "h", "text")
    client.clock.now_s += 10
    expire_actively(client)
    assert client("GET", "h") == b"text"


def test_snapshots_and_digests_include_deadlines(client):
    client("HSET", "h", *range(2000))
    digests = {value_digest(stored(client))}
    for seconds in (10, 20):
        client("HEXPIRE", "h", seconds, "FIELDS", 2, 0, 1998)
        digests.add(value_digest(stored(client)))
        assert decode_value(encode_value(stored(client))) == stored(client)
    assert len(digests) == 3


async def test_a_node_restored_from_a_snapshot_expires_fields(client):
    client("HSETEX", "h", "EX", 10, "FIELDS", 1, "f", "v")
    restored = Client(Node(client.clock, client.node.random), client.clock)

    async def chunks():
        for chunk in CacheStateMachine(CacheState(client.node)).snapshot():
            yield chunk

    await CacheStateMachine(CacheState(restored.node)).restore(chunks())
    assert restored("HTTL", "h", "FIELDS", 1, "f") == [10]
    client.clock.now_s += 10
    expire_actively(restored)
    assert restored("DBSIZE") == 0


def test_expiry_on_a_partitioned_node_is_not_merged_as_a_deletion(expired):
    effects = record_effects(expired)
    expired("HSET", "h", "gone", "again")
    assert [argv[0] for argv in effects] == [b"HPEXPIREAT", b"HSET"]
    merged = mergeable_effects(expired.node.keyspace, [(0, argv) for argv in effects])
    assert merged == [(0, [b"HSET", b"h", b"gone", b"again"])]


def test_field_expiry_frees_memory(client):
    client("CONFIG", "SET", "maxmemory", "100mb")
    client("HSETEX", "h", "EX", 10, "FIELDS", 2, "a", "v" * 500, "b", "v")
    client.clock.now_s += 10
    client("HGET", "h", "a")
    expire_actively(client)
    assert client.node.keyspace.memory.used == 0


def test_keepttl_does_not_keep_the_deadline_of_an_expired_key(client):
    client("SET", "a", 1, "EX", 1)
    client.clock.now_s += 1
    client("SET", "a", 2, "KEEPTTL")
    assert (client("GET", "a"), client("TTL", "a")) == (b"2", -1)


@pytest.mark.parametrize("is_script", [False, True])
def test_sort_stores_the_same_list_on_replicas_when_it_hides_an_expired_field(expired, is_script):
    expired("RPUSH", "names", "h")
    argv = ("SORT", "names", "BY", "nosort", "GET", "*->gone", "GET", "*->kept", "STORE", "result")
    expired("SET", "result", "old", "EX", 100)
    if is_script:
        expired("EVAL", "return redis.call(unpack(ARGV))", 0, *argv)
    else:
        expired("MULTI")
        expired(*argv)
        expired("EXEC")
    assert expired("LRANGE", "result", 0, -1) == [b"", b"2"]


@pytest.mark.parametrize(
    "text", ["EXPIRE h 200 LT", "HEXPIRE h 200 LT FIELDS 1 f", "DELEX missing", "SET missing v PXAT 5"]
)
def test_a_command_that_changes_nothing_is_not_replicated_with_an_eviction(client, text):
    client("HSETEX", "h", "EX", 100, "FIELDS", 1, "f", "v")
    client("EXPIRE", "h", 100)
    client("SET", "victim", bytes(10_000), "EX", 10)
    client("CONFIG", "SET", "maxmemory-policy", "volatile-ttl", "maxmemory", 5000)
    effects = record_effects(client)
    client(*text.split())
    assert effects == [(b"PEXPIREAT", b"victim", b"0")]


def test_a_command_that_changes_nothing_is_not_replicated_with_an_expiration(client):
    client("SET", "a", 1, "EX", 1)
    client.clock.now_s += 1
    effects = record_effects(client)
    client("SET", "a", 2, "PXAT", 5)
    assert effects == [(b"PEXPIREAT", b"a", b"0")]


def test_the_reported_version_has_field_expiration(client):
    assert b"redis_version:7.4." in client("INFO", "server")
