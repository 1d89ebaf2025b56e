"""The limit on replies that repeat stored data."""

import tracemalloc

import pytest

from services.cache.commands.transactions import WRITES_TOO_LARGE
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.protocol.reply_size import REPLY_DISCARDED
from services.cache.replication.apply import EffectApplier
from services.cache.replication.change_history import encode_effects
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness

VALUE = bytes(100_000)


@pytest.fixture(autouse=True)
def _data(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("services.cache.protocol.reply_size.LIMIT_BYTES_MIN", 0)
    client("CONFIG", "SET", "proto-max-bulk-len", "1mb")
    client("SET", "string", VALUE)
    client("HSET", "hash", "f", VALUE)
    client("SADD", "set", VALUE)
    client("ZADD", "zset", 1, VALUE)
    client("RPUSH", "list", *["ing"] * 100)
    client("XADD", "stream", "1-1", "f", VALUE)
    client("XGROUP", "CREATE", "stream", "g", 0)


def repeating_commands(count: int) -> list[tuple[str | int, ...]]:
    return [
        ("MGET", *["string"] * count),
        ("HMGET", "hash", *["f"] * count),
        ("HGETEX", "hash", "EX", 100, "FIELDS", count, *["f"] * count),
        ("SRANDMEMBER", "set", -count),
        ("HRANDFIELD", "hash", -count, "WITHVALUES"),
        ("ZRANDMEMBER", "zset", -count),
        ("SORT", "list", "BY", "nosort", "LIMIT", 0, count, "GET", "str*"),
        ("SORT", "list", "BY", "nosort", "LIMIT", 0, count, "GET", "str*", "STORE", "out"),
        ("XREAD", "STREAMS", *["stream"] * count, *[0] * count),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", *["stream"] * count, ">", *[0] * (count - 1)),
        ("XCLAIM", "stream", "g", "c", 0, *["1-1"] * count, "FORCE"),
        ("COMMAND", "INFO", *["client"] * count),
        ("EVAL", "return #redis.call('MGET', unpack(KEYS))", count, *["string"] * count),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("small", "large"), list(zip(repeating_commands(5), repeating_commands(100), strict=True)), ids=lambda argv: argv[0]
)
def test_a_reply_that_repeats_a_value_is_rejected_without_effect(client: Client, small: tuple, large: tuple) -> None:
    changes = client.node.keyspace.changes
    with pytest.raises(CommandError, match="reply exceeds maximum allowed size"):
        client(*large)
    assert client.node.keyspace.changes == changes
    assert client(*small)


def test_a_low_limit_on_requests_does_not_limit_replies(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    assert client("MGET", *["string"] * 100) == [VALUE] * 100


def test_the_weights_of_sort_are_limited(client: Client) -> None:
    with pytest.raises(CommandError, match="reply exceeds maximum allowed size"):
        client("SORT", "list", "BY", "str*", "ALPHA")


def test_replies_that_do_not_repeat_values_are_not_limited(client: Client) -> None:
    client("RPUSH", "large", *[VALUE] * 20)
    client("SET", "single", VALUE * 20)
    assert len(client("LRANGE", "large", 0, -1)) == 20
    assert client("MGET", "single") == [VALUE * 20]


def test_a_replica_applies_a_sort_that_exceeds_its_own_limit() -> None:
    clock = ManualClock()
    replica = Client(Node(clock, SeededRandomness()), clock)
    replica("CONFIG", "SET", "proto-max-bulk-len", "1mb")
    writes = [("SET", "string", VALUE), ("RPUSH", "list", *["ing"] * 100)]
    writes += [("SORT", "list", "BY", "nosort", "GET", "str*", "STORE", "out")]
    list(EffectApplier(replica.node).apply(encode_effects([(0, replica.encode_args(each)) for each in writes])))
    assert replica("LLEN", "out") == 100


def test_a_transaction_runs_all_commands_and_discards_excess_replies(client: Client) -> None:
    client("MULTI")
    for _ in range(20):
        client("GETRANGE", "string", 1, -1)
    client("EVAL", "return redis.error_reply(redis.call('GET', 'string'):gsub('%z', 'x') .. '')", 0)
    client("SET", "a", 1)
    client("INCR", "a")
    *reads, failed, stored, incremented = client("EXEC")
    assert reads[:11] == [VALUE[1:]] * 11
    assert [str(each) for each in reads[11:]] == [REPLY_DISCARDED] * 9
    assert isinstance(failed, CommandError)
    assert len(str(failed)) <= 256
    assert (stored, incremented) == ("OK", 2)


def test_bitop_holds_one_operand_at_a_time(client: Client) -> None:
    client("SET", "ones", b"\xff" * len(VALUE))
    tracemalloc.start()
    try:
        client("BITOP", "OR", "out", *["ones"] * 100)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20 * len(VALUE)


def test_the_name_of_a_new_consumer_is_limited(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    old = b"o" * 1025
    new = b"n" * 1025
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr("services.cache.commands.stream_groups.CONSUMER_NAME_BYTES_MAX", 2000)
        client("XGROUP", "CREATECONSUMER", "stream", "g", old)
    changes = client.node.keyspace.changes
    for argv in (
        ("XGROUP", "CREATECONSUMER", "stream", "g", new),
        ("XREADGROUP", "GROUP", "g", new, "STREAMS", "stream", ">"),
        ("XCLAIM", "stream", "g", new, 0, "1-1", "FORCE"),
        ("XAUTOCLAIM", "stream", "g", new, 0, 0),
        ("RESTORE", "copy", 0, client("DUMP", "stream")),
    ):
        with pytest.raises(CommandError, match="at most 1024 bytes"):
            client(*argv)
    assert client.node.keyspace.changes == changes
    assert client("XREADGROUP", "GROUP", "g", old, "STREAMS", "stream", ">")
    assert client("XGROUP", "CREATECONSUMER", "stream", "g", new[1:]) == 1


@pytest.mark.parametrize(("key", "group"), [(b"k" * 2048, b"g"), (b"k", b"g" * 2048)], ids=["key", "group"])
def test_the_names_that_replicated_claims_repeat_are_limited(client: Client, key: bytes, group: bytes) -> None:
    client("XADD", key, "1-1", "f", "v")
    client("XGROUP", "CREATE", key, group, 0)
    for argv in (
        ("XREADGROUP", "GROUP", group, "c", "STREAMS", key, ">"),
        ("XCLAIM", key, group, "c", 0, "1-1", "FORCE"),
        ("XAUTOCLAIM", key, group, "c", 0, 0),
    ):
        with pytest.raises(CommandError, match="at most 2048 bytes"):
            client(*argv)
    assert client("XINFO", "CONSUMERS", key, group) == []
    client("XGROUP", "CREATE", "stream", b"g" * 2042, 0)
    assert client("XREADGROUP", "GROUP", b"g" * 2042, "c", "STREAMS", "stream", ">")


def test_claims_are_replicated_together_and_once_per_entry() -> None:
    clock = ManualClock()
    effects = []
    client = Client(Node(clock, SeededRandomness()), clock)
    client.node.set_journal(effects.extend)
    ids = [client("XADD", "s", f"1-{number}", "f", "v") for number in range(1, 21)]
    client("XGROUP", "CREATE", "s", "g", 0)
    client("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">")
    for argv in (
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", 0),
        ("XAUTOCLAIM", "s", "g", "c", 0, 0),
        ("XCLAIM", "s", "g", "c", 0, *ids * 50),
    ):
        effects.clear()
        client(*argv)
        ((_, effect),) = effects
        assert (effect[0], [*effect[5:25]]) == (b"XCLAIM", ids)
    assert effect[-4:-2] == (b"RETRYCOUNT", b"53")


def test_the_key_that_delref_repeats_for_each_group_is_limited(client: Client) -> None:
    key = b"k" * 2049
    client("XADD", key, "1-1", "f", "v")
    for argv in (
        ("XDELEX", key, "DELREF", "IDS", 1, "1-1"),
        ("XACKDEL", key, "g", "DELREF", "IDS", 1, "1-1"),
        ("XTRIM", key, "MAXLEN", 0, "DELREF"),
        ("XADD", key, "DELREF", "MAXLEN", 0, "*", "f", "v"),
    ):
        with pytest.raises(CommandError, match="at most 2048 bytes"):
            client(*argv)
    assert client("XDELEX", key, "IDS", 1, "1-1") == [1]


@pytest.fixture
def long_claim(client: Client) -> tuple:
    """Returns an XREADGROUP that replicates about 200 kB, because all its entries have different states."""
    group = b"g" * 2000
    client("XGROUP", "CREATE", "s", group, 0, "MKSTREAM")
    for number in range(1, 101):
        client("XCLAIM", "s", group, "c", 0, client("XADD", "s", "*", "f", "v"), "FORCE", "RETRYCOUNT", number)
    return ("XREADGROUP", "GROUP", group, "c", "STREAMS", "s", 0)


def test_a_read_that_repeats_a_stream_counts_its_claims(client: Client, long_claim: tuple) -> None:
    with pytest.raises(CommandError, match="reply exceeds"):
        client(*long_claim[:5], *["s"] * 6, *[0] * 6)


def test_a_transaction_stops_writing_at_the_limit(client: Client, long_claim: tuple) -> None:
    client("MULTI")
    for _ in range(8):
        client(*long_claim)
    client("EVAL", "return redis.call(unpack(ARGV))", 0, *long_claim)
    client("XLEN", "s")
    replies = client("EXEC")
    assert [str(each) for each in replies[6:]] == [WRITES_TOO_LARGE] * 3 + ["100"]
    assert client("XPENDING", "s", long_claim[2], "-", "+", 1)[0][3] == 7


@pytest.mark.slow
def test_a_script_counts_its_replicated_writes(client: Client, long_claim: tuple, monkeypatch) -> None:
    monkeypatch.setattr("services.cache.scripts.invocation.COMMAND_BYTES_MAX", 1 << 20)
    with pytest.raises(CommandError, match="Script ended"):
        client("EVAL", "for _ = 1, 8 do redis.call(unpack(ARGV)) end", 0, *long_claim)
