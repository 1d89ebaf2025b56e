"""Tests merging writes from both sides of a network partition. Steps prefixed with `*` run on the isolated node."""

import shlex

import pytest

from services.cache.isolation.admission import check_allowed_without_quorum
from services.cache.isolation.merging import OfflineLogEntry, merge_entries, mergeable_effects
from services.cache.keyspace.database import Effect
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.replication.change_history import NEVER, ChangeHistory, ChangeKind, encode_effects
from services.cache.replication.hybrid_clock import HybridClock
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness


class NetworkPartition:
    """A cluster and an isolated node that start with the same keys."""

    def __init__(self, before: str = "") -> None:
        self.clock = ManualClock()
        self.changes = ChangeHistory()
        self._times = HybridClock(self.clock)
        self.cluster, self.node = (Client(Node(self.clock, SeededRandomness()), self.clock) for _ in range(2))
        for step in filter(None, before.split("; ")):
            for client in self.cluster, self.node:
                client(*shlex.split(step))
        self._base = self._times.next()
        self.entries: list[OfflineLogEntry] = []
        self.cluster.node.set_journal(lambda effects: self.changes.add(self._times.next(), encode_effects(effects)))
        self.node.node.set_journal(self._log)
        self.node.node.guard.set_admission_filter(check_allowed_without_quorum)

    def _log(self, effects: list[Effect]) -> None:
        self.entries.append(
            OfflineLogEntry(self._times.next(), self._base, mergeable_effects(self.node.node.keyspace, effects))
        )

    def __call__(self, steps: str) -> None:
        for step in steps.split("; "):
            self.clock.now_s += 0.01
            client = self.node if step.startswith("*") else self.cluster
            client(*shlex.split(step.removeprefix("*")))

    def merge(self, member: int = 1) -> list[Effect]:
        """Merges the isolated node's log into the cluster and returns the effects."""
        effects, merged = merge_entries(self.cluster.node, self.changes, member, self.entries)
        assert len(effects) == len(merged.times)
        assert merged.until == self.entries[-1].time
        self.changes.add(self._times.next(), encode_effects(effects), merged)
        self.entries = []
        return effects


@pytest.mark.parametrize(
    ("before", "steps", "question", "answer"),
    [
        ("SET k 1", "*INCR k; INCRBY k 5; *DECRBY k 3; *INCRBYFLOAT k 0.5", "GET k", b"4.5"),
        ("", "HINCRBY h f 2; *HINCRBY h f 3; *HSET h g 1", "HGETALL h", {b"f": b"5", b"g": b"1"}),
        ("SET k old", "SET k here; *SET k there", "GET k", b"there"),
        ("SET k old", "*SET k there; SET k here", "GET k", b"here"),
        ("SET k old", "*MSET k there l there; SET k here", "MGET k l", [b"here", b"there"]),
        ("SET k old", "*SET k there; DEL k", "GET k", None),
        ("SET k 1", "*INCR k; SET k 7", "GET k", b"7"),
        ("SET k 1", "SET k 7; *INCR k", "GET k", b"8"),
        ("SET k 1", "*DEL k; SET k 7", "GET k", b"7"),
        ("SET k 1", "FLUSHDB; *APPEND k 1", "GET k", b"1"),
        ("SET k 1", "*APPEND k 1; FLUSHDB", "GET k", None),
        ("HSET h f 0 g 0", "*HSET h f 1; HSET h f 2; HSET h g 2; *HSET h g 1", "HVALS h", [b"2", b"1"]),
        ("HSET h f 0 g 0", "*HDEL h f; HSET h f 2; HSET h g 2; *HDEL h g", "HGETALL h", {b"f": b"2"}),
        ("HSET h f 0 g 0", "*DEL h; HSET h f 2", "HGETALL h", {b"f": b"2"}),
        ("SADD s a b", "*SREM s a b; SREM s b; SADD s b c; *SADD s d", "SMEMBERS s", [b"b", b"c", b"d"]),
        ("SADD s a", "SADD s b; *DEL s", "SMEMBERS s", [b"b"]),
        ("SADD s a", "*SADD s b; *SREM s b; *SADD s c; *DEL s", "EXISTS s", 0),
        ("ZADD z 1 a 1 b", "ZADD z 5 a; *ZADD z 3 a; *ZADD z 3 b; ZADD z 5 b", "ZMSCORE z a b", [3.0, 5.0]),
        ("ZADD z 1 a", "ZINCRBY z 2 a; *ZINCRBY z 4 a", "ZSCORE z a", 7.0),
        ("GEOADD g 1 1 a", "GEOADD g 1 1 c; *GEOADD g 2 2 b 3 3 a", "ZCARD g", 3),
        ("RPUSH l 0", "*RPUSH l 1; RPUSH l 2; *LPUSH l 3", "LRANGE l 0 -1", [b"3", b"0", b"2", b"1"]),
        ("RPUSH l 0", "RPUSH l 2; *DEL l", "LRANGE l 0 -1", [b"0", b"2"]),
        ("PFADD p a b", "PFADD p c; *PFADD p c d", "PFCOUNT p", 4),
        ("SET k 1", "PEXPIREAT k 1900000000000; *PEXPIREAT k 1800000000000", "PEXPIRETIME k", 1_900_000_000_000),
        ("SET k 1", "PEXPIREAT k 1800000000000; *PEXPIREAT k 1900000000000", "PEXPIRETIME k", 1_900_000_000_000),
        ("SET k 1 EX 900", "*PEXPIREAT k 1700000060000", "PEXPIRETIME k", 1_700_000_060_000),
        ("SET k 1", "DEL k; RPUSH k 1; *INCR k", "LRANGE k 0 -1", [b"1"]),
    ],
)
def test_merge_resolves_writes_from_both_sides(before: str, steps: str, question: str, answer: object) -> None:
    partition = NetworkPartition(before)
    partition(steps)
    partition.merge()
    assert partition.cluster(*question.split()) == answer


def test_later_write_of_two_isolated_nodes_wins() -> None:
    partition = NetworkPartition("SADD s a")
    partition("*SET k first; *SADD s b")
    first, partition.entries = partition.entries, []
    partition("*SET k second; *SREM s b a")
    second, partition.entries = partition.entries, first
    partition.merge(member=1)
    partition.entries = second
    partition.merge(member=2)
    assert partition.cluster("GET", "k") == b"second"
    assert partition.cluster("SMEMBERS", "s") == [b"b"]  # The second node never saw this add.


@pytest.mark.parametrize(("here", "answer"), [("PING", b"1"), ("DEL k", None), ("SET k 2 PX 1", None)])
def test_extended_ttl_revives_key_expired_in_cluster(here: str, answer: object) -> None:
    partition = NetworkPartition("SET k 1 EX 60")
    partition(f"*EXPIRE k 900; {here}")
    partition.clock.now_s += 100
    assert partition.cluster("GET", "k") is None
    partition.merge()
    assert partition.cluster("GET", "k") == answer


def test_changes_survive_snapshot() -> None:
    partition = NetworkPartition("SET k 1")
    other = ChangeHistory()
    partition("SET k 3; *SADD s a")
    partition.merge()
    partition.changes.index_batches()
    partition("SADD s c")
    for chunk in partition.changes.snapshot_chunks():
        other.load_chunk(chunk)
    for changes in partition.changes, other:
        changes.index_batches()
    for place in (
        (ChangeKind.OVERWRITES, 0, b"k", None),
        (ChangeKind.JOINS, 0, b"s", b"a"),
        (ChangeKind.JOINS, 0, b"s", b"c"),
    ):
        assert other.last(*place) == partition.changes.last(*place) != NEVER


def test_changes_below_watermark_are_dropped() -> None:
    changes = ChangeHistory()
    times = HybridClock(ManualClock())
    for number in range(3):
        changes.add(times.next(), encode_effects([(0, [b"SET", b"k%d" % number, b"v"])]))
    last = times.last
    changes.drop_changes_through(last - 1)
    changes.index_batches()
    assert [changes.last(kind, 0, b"k1").time for kind in ChangeKind] == [0] * len(ChangeKind)
    assert changes.last(ChangeKind.OVERWRITES, 0, b"k2").time == last
    changes.drop_changes_through(last)
    assert changes.last(ChangeKind.OVERWRITES, 0, b"k2").time == 0


@pytest.mark.parametrize(
    "step",
    [
        "SET k v NX",
        "SET k v GET",
        "SETNX k v",
        "GETSET k v",
        "GETDEL k",
        "ZADD z GT 1 m",
        "EXPIRE k 1 NX",
        "LPOP l",
        "BLPOP l 1",
        "SPOP s",
        "XADD x * f v",
        "EVAL 'return 1' 0",
        "WATCH k",
        "PUBLISH c m",
        "SUBSCRIBE c",
        "RENAME k l",
        "FLUSHALL",
        "SUNIONSTORE s t",
        "RPOPLPUSH l m",
    ],
)
def test_unmergeable_commands_are_rejected_while_isolated(step: str) -> None:
    with pytest.raises(CommandError, match=r"^READONLY "):
        NetworkPartition("SET k 1")(f"*{step}")


def test_isolated_transaction_can_write_but_not_read() -> None:
    partition = NetworkPartition()
    partition("*MULTI; *SET a 1; *INCR a; *EXEC")
    assert len(partition.entries) == 1
    partition.merge()
    assert partition.cluster("GET", "a") == b"2"
    partition("*MULTI")
    with pytest.raises(CommandError, match=r"^READONLY "):
        partition("*GET a")
    with pytest.raises(CommandError, match=r"^EXECABORT "):
        partition("*EXEC")


def test_local_eviction_and_expiry_are_not_merged() -> None:
    partition = NetworkPartition("SET k 1; SET l 1 PX 50")
    partition.node.node.keyspace.evict(partition.node.session.database, b"k")
    partition("*SET m 1")
    partition.clock.now_s += 1
    assert partition.node("MGET", "k", "l") == [None, None]
    partition.node.node.flush_effects()
    partition.merge()
    assert partition.cluster("MGET", "k", "m") == [b"1", b"1"]


def test_write_too_large_to_merge_is_rejected() -> None:
    partition = NetworkPartition()
    value = bytes(3 << 20)
    with pytest.raises(CommandError, match=r"^READONLY "):
        partition.node("SET", "k", 2 * value)
    assert [partition.node("MULTI"), partition.node("SET", "k", value), partition.node("SET", "l", value)] == [
        "OK",
        "QUEUED",
        "QUEUED",
    ]
    with pytest.raises(CommandError, match=r"^READONLY "):
        partition.node("EXEC")
    assert partition.node("EXISTS", "k", "l") == 0
