"""The fast paths, and the bulk application of their effects, are equivalent to the command handlers."""

from hypothesis import given, settings
from hypothesis import strategies as st

from services.cache.commands.table import Argv
from services.cache.dispatch.fast_path import FAST_PATHS
from services.cache.dispatch.session import Session
from services.cache.keyspace.database import Effect
from services.cache.node import Node
from services.cache.protocol.reply import CommandError
from services.cache.protocol.writer import encode_error, encode_reply
from services.cache.replication.apply import JOINED_ARGUMENTS_MAX, EffectApplier, join_string_writes
from services.cache.replication.change_history import encode_effects
from services.cache.replication.state import CacheState
from tests.unit.services.cache.client import ManualClock, SeededRandomness, databases_of

KEYS = st.sampled_from([b"a", b"b", b"{a}b", b"list"])
VALUES = st.sampled_from([b"", b"x", b"0", b"7", b"07", b"-1", b"9" * 18, b"9" * 19])
TIMES = st.sampled_from([b"1", b"30", b"0", b"01", b"x", b"1700000001000", b"1600000000000", b"9" * 20])
CALLS = st.one_of(
    st.tuples(st.sampled_from([b"GET", b"get", b"INCR", b"incr"]), KEYS),
    st.tuples(st.sampled_from([b"SET", b"set"]), KEYS, VALUES),
    st.tuples(st.just(b"SET"), KEYS, VALUES, st.sampled_from([b"EX", b"px", b"exat", b"PXAT", b"NX"]), TIMES),
    st.tuples(st.just(b"SET"), KEYS, VALUES, st.just(b"NX")),
    st.tuples(st.sampled_from([b"LPOP", b"RPOP", b"rpop", b"DEL", b"WATCH"]), KEYS),
    st.tuples(st.sampled_from([b"LPUSH", b"rpush", b"SADD", b"RPOP", b"PEXPIRE", b"HSET"]), KEYS, VALUES),
    st.tuples(st.sampled_from([b"HSET", b"ZADD", b"zadd", b"SADD", b"LPUSH"]), KEYS, VALUES, VALUES),
    st.tuples(st.sampled_from([b"HSET", b"ZADD"]), KEYS, VALUES, VALUES, VALUES, VALUES),
)
RUNS = st.builds(
    lambda call, values: [call, *((*call[:-1], value) if len(call) > 2 else call for value in values)],
    CALLS,
    st.lists(VALUES, max_size=4),
)
"""Consecutive calls of one command on one key."""
BATCHES = st.lists(st.lists(RUNS, max_size=6).map(lambda runs: [call for run in runs for call in run]), max_size=5)


class _RecordingNode:
    """A node with its recorded replies and effects."""

    def __init__(self, maxmemory: bytes) -> None:
        self.clock = ManualClock()
        self.node = Node(self.clock, SeededRandomness(), databases=1)
        self.node.settings.update({"maxmemory": maxmemory})
        self.effects: list[Effect] = []
        self.node.set_journal(self.effects.extend)
        self.session = Session(self.node, 1)
        self.replies: list[bytes] = []
        self.run([b"RPUSH", b"list", b"x"])

    def run(self, argv: Argv) -> None:
        try:
            self.replies.append(encode_reply(self.node.run(self.session, argv), 2))  # type: ignore[arg-type]
        except CommandError as error:
            self.replies.append(encode_error(error))

    def replica(self, *, in_bulk: bool) -> Node:
        """Applies the effects as this release does, or through the command handlers like release 0.3."""
        node = Node(self.clock, SeededRandomness(), databases=1)
        node.is_replicated = True
        node.keyspace.now_ms = 0
        effects = join_string_writes(self.effects)
        if in_bulk:
            list(EffectApplier(node).apply(encode_effects(effects)))
        else:
            for _, argv in effects:
                node.run(Session(node, 0), argv)
        node.keyspace.now_ms = self.node.keyspace.now_ms
        return node

    def run_fast_path(self, calls: list[Argv]) -> None:
        while calls:
            done = calls[0][0] in FAST_PATHS and FAST_PATHS[calls[0][0]](self.session, calls, self.replies)
            if not done:
                self.run(calls[0])
            calls = calls[done or 1 :]
        self.node.flush_effects()


@settings(max_examples=60)
@given(BATCHES, st.sampled_from([b"0", b"0", b"100000000"]))
def test_fast_paths_match_command_handlers(batches: list[list[Argv]], maxmemory: bytes) -> None:
    plain = _RecordingNode(maxmemory)
    quick = _RecordingNode(maxmemory)
    for batch in batches:
        for each in (plain, quick):
            each.clock.now_s += 1
            each.node.keyspace.update_time()
        for argv in batch:
            plain.run(argv)
        quick.run_fast_path(batch)
    assert b"".join(quick.replies) == b"".join(plain.replies)
    assert databases_of(quick.node) == databases_of(plain.node)
    assert quick.session.is_watched_key_changed == plain.session.is_watched_key_changed
    assert databases_of(quick.replica(in_bulk=True)) == databases_of(quick.replica(in_bulk=False))
    assert databases_of(quick.replica(in_bulk=True)) == databases_of(plain.node)
    ours = quick.node.keyspace
    theirs = plain.node.keyspace
    assert (ours.statistics.writes, ours.hits, ours.misses) == (theirs.statistics.writes, theirs.hits, theirs.misses)
    assert ours.memory is None or theirs.memory is None or ours.memory.used == theirs.memory.used


def test_a_run_of_commands_is_replicated_as_one_effect() -> None:
    run = _RecordingNode(b"0")
    run.effects.clear()
    for template in (b"SET k%d v", b"LPUSH l %d", b"SADD s %d", b"HSET h %d v", b"ZADD z 1 %d", b"INCR n%d"):
        run.run_fast_path([(template % number).split() for number in range(3)])
    run.run_fast_path([[b"RPOP", b"l"]] * 2)
    assert [b" ".join(argv) for _, argv in run.effects] == [
        b"MSET k0 v k1 v k2 v",
        b"LPUSH l 0 1 2",
        b"SADD s 0 1 2",
        b"HSET h 0 v 1 v 2 v",
        b"ZADD z 1 0 1 1 1 2",
        b"MSET n0 1 n1 1 n2 1",
        b"RPOP l 2",
    ]


def test_an_invalid_score_leaves_no_empty_sorted_set() -> None:
    run = _RecordingNode(b"0")
    run.run_fast_path([[b"ZADD", b"z", b"x", b"member"], [b"EXISTS", b"z"]])
    assert run.replies[-2:] == [b"-ERR value is not a valid float\r\n", b":0\r\n"]


def test_only_adjacent_string_writes_on_one_database_are_joined() -> None:
    commands = (0, b"MSET a 1"), (0, b"MSET b 2 a 3"), (1, b"MSET c 4"), (1, b"DEL c"), (1, b"MSET d 5")
    effects: list[Effect] = [(database, command.split()) for database, command in commands]
    joined = [(database, b" ".join(argv)) for database, argv in join_string_writes(effects)]
    assert joined == [(0, b"MSET a 1 b 2 a 3"), *commands[2:]]
    assert effects[0] == (0, [b"MSET", b"a", b"1"])


def test_joined_string_writes_are_limited_in_size() -> None:
    joined = join_string_writes([(0, [b"MSET", b"key", b"value"])] * JOINED_ARGUMENTS_MAX)
    assert max(len(argv) for _, argv in joined) <= JOINED_ARGUMENTS_MAX
    assert sum(argv.count(b"key") for _, argv in joined) == JOINED_ARGUMENTS_MAX


def test_increments_replicate_as_incr_when_merging_is_enabled() -> None:
    run = _RecordingNode(b"0")
    CacheState(run.node, lambda: [1, 2, 3])
    run.run_fast_path([[b"INCR", b"n"]] * 2)
    assert run.effects[-2:] == [(0, [b"INCR", b"n"])] * 2
