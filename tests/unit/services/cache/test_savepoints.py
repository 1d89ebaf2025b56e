"""Tests savepoints on a node in memory. The `client` fixture also replays each rollback's effects on a replica."""

import asyncio
import random
import tracemalloc
from contextlib import closing
from types import SimpleNamespace
from typing import Any, cast

import pytest

from services.cache.commands.table import Argv, BlockOnKeys
from services.cache.keyspace import saved_keys
from services.cache.keyspace.database import Effect
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot
from services.cache.node import Node
from services.cache.protocol.reply import NULL_ARRAY_REPLY, CommandError
from services.cache.protocol.writer import encode_reply
from services.cache.rdb.values import encode_value
from services.cache.savepoints import CacheSavepoints
from tests.conformance.cache.differential.workload import Workload
from tests.unit.services.cache.client import Client, ManualClock, SeededRandomness
from tests.unit.services.cache.random_commands import fill_template, parse_templates
from tests.unit.services.cache.sample_data import LIBRARY, fill
from tests.unit.services.cache.test_scripts import start_busy_script

EXTRA_TEMPLATES = parse_templates("""
HSET k m v | HPEXPIRE k 20 FIELDS 1 m | HSETEX k PX 20 FIELDS 1 m v | HSETEX k EX 99 FIELDS 1 m v | HGETALL k
HPERSIST k FIELDS 1 m | HGETDEL k FIELDS 1 m | INCR k | SET k v | RPOP k | FLUSHDB | FLUSHALL | SWAPDB 0 2
""")


def savepoints_of(client: Client) -> CacheSavepoints:
    """Returns the savepoints of a client's node, as the only member, with a journal that commits at once."""
    state = SimpleNamespace(node=client.node, epoch=1)
    replica = SimpleNamespace(current_and_pending_members={1})
    journal = SimpleNamespace(is_open=True, call_when_replicated=lambda then: then())
    return CacheSavepoints(cast("Any", state), cast("Any", replica), cast("Any", journal))


@pytest.fixture
def savepoints(client: Client) -> CacheSavepoints:
    return savepoints_of(client)


def stored_keys(client: Client) -> dict[tuple[int, bytes], object]:
    """Returns the deadline and the encoded value of each key, including the expired ones."""
    with closing(KeyspaceSnapshot(client.node.keyspace)) as view:
        return {(number, key): (deadline, encode_value(value)) for number, key, deadline, value in view.items()}


def execute(client: Client, argv: Argv) -> object:
    """Runs a command as a connection does, on its fast path if it has one."""
    node = client.node
    node.keyspace.update_time()
    replies: list[bytes] = []
    if argv[0] in node.fast_paths and client.session.modes.is_plain:
        fast_path, _ = node.fast_paths[argv[0]]
        if fast_path(client.session, [argv], replies):
            node.flush_effects()
            return b"".join(replies)
    try:
        reply = node.run(client.session, argv)
    except CommandError as error:
        node.flush_effects()
        return str(error)
    return None if isinstance(reply, BlockOnKeys) else encode_reply(reply, client.session.protocol)


async def run_workload(client: Client, seed: int, *, is_reproducible: bool = False) -> list[object]:
    """Runs random commands on new connections while time passes, and returns the replies."""
    generator = random.Random(seed)
    clients = [client.new_client(), client.new_client()]
    replies = []
    if is_reproducible:
        client.node.random = SeededRandomness()
        client("CONFIG", "SET", "maxmemory", 0)  # A rollback does not restore the order of eviction.
    for step in Workload(seed, (7, 4), is_reproducible=is_reproducible).steps(100):
        if b"KEYS" not in step.argv:  # Its order is arbitrary.
            replies.append(execute(clients[step.client], step.argv))
        if generator.random() < 0.2:
            replies.append(execute(clients[1], fill_template(generator.choice(EXTRA_TEMPLATES), generator)))
        if generator.random() < 0.05:
            client.clock.now_s += 0.015
            await client.node.expire_all_due()
    return replies[1:]  # The first has the connection's ID.


@pytest.mark.parametrize("seed", range(9))
async def test_rolled_back_node_behaves_like_a_node_that_stopped_at_the_savepoint(
    client: Client, savepoints: CacheSavepoints, seed: int
) -> None:
    saved = {}
    for number in range(3):
        await run_workload(client, seed + 9 * number)
        await savepoints.set(str(number))
        saved[number] = stored_keys(client), client.clock.now_s
    for number in (0, 2, 2, 1, 0, 1):
        await run_workload(client, seed + number)
        keys, client.clock.now_s = saved[number]
        assert await savepoints.roll_back(str(number))
        assert stored_keys(client) == keys
    memory = client.node.keyspace.memory
    used = memory.used
    memory.recompute_memory_usage()
    assert memory.used == used

    clock = ManualClock()
    reference = Client(Node(clock, SeededRandomness()), clock)
    for number in range(2):
        await run_workload(reference, seed + 9 * number)
    assert stored_keys(client) == stored_keys(reference)
    expected = await run_workload(reference, seed, is_reproducible=True)
    assert await run_workload(client, seed, is_reproducible=True) == expected


@pytest.mark.parametrize(
    "command", ["FLUSHALL", "SWAPDB 0 3", "SWAPDB 0 9", "MOVE stream 5", "COPY list text DB 3 REPLACE"]
)
async def test_commands_across_databases_are_undone(client: Client, savepoints: CacheSavepoints, command: str) -> None:
    fill(client, field_expiration=True)
    before = stored_keys(client)
    await savepoints.set("a")
    client(*command.split())
    assert stored_keys(client) != before
    assert await savepoints.roll_back("a")
    assert stored_keys(client) == before


async def test_keys_and_fields_return_with_the_clock(client: Client, savepoints: CacheSavepoints) -> None:
    client("SET", "session", 1, "EX", 60)
    client("HSETEX", "hash", "EX", 60, "FIELDS", 1, "field", 1)
    client("SET", "read", 1)
    await savepoints.set("a")
    for _ in range(2):
        client.clock.now_s += 100
        await client.node.expire_all_due()
        assert client("DBSIZE") == 1
        client("GET", "read")
        client.clock.now_s -= 100
        assert await savepoints.roll_back("a")
        assert client("TTL", "session") == 60
        assert client("HTTL", "hash", "FIELDS", 1, "field") == [60]
        assert client("OBJECT", "IDLETIME", "read") == 0


async def test_rollback_writes_only_the_keys_that_differ(client: Client, savepoints: CacheSavepoints) -> None:
    client("MSET", *range(2000))
    await savepoints.set("a")
    client("MSET", 0, "changed", 2, 3, "new", 1, "deleted", 1)
    client("DEL", "deleted")
    effects: list[Effect] = []
    journal = client.node.journal
    client.node.journal = effects.extend
    assert await savepoints.roll_back("a")
    assert await savepoints.roll_back("a")
    journal(effects)
    assert [tuple(argv[:2]) for _, argv in effects] == [(b"RESTORE", b"0"), (b"DEL", b"new")]


async def test_released_savepoint_is_unknown_and_observes_no_writes(
    client: Client, savepoints: CacheSavepoints
) -> None:
    await savepoints.set("a")
    client("SET", "key", 1)
    await savepoints.set("a")
    assert await savepoints.roll_back("a")
    assert client("GET", "key") == b"1"
    await savepoints.release("a")
    assert not await savepoints.roll_back("a")
    assert not client.node.keyspace.views


async def test_deleted_new_keys_use_no_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved_keys, "PRUNE_INTERVAL_KEYS", 16)
    clock = ManualClock()
    client = Client(Node(clock, SeededRandomness()), clock)
    client.node.set_journal(lambda _: None)
    savepoints = savepoints_of(client)
    await savepoints.set("a")
    client("SET", "kept", 1)
    tracemalloc.start()
    try:
        for number in range(500):
            client("SET", f"{number:10000}", 1)
            await asyncio.sleep(0)
            client("DEL", f"{number:10000}")
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 1_000_000
    assert await savepoints.roll_back("a")
    assert client("DBSIZE") == 0


async def test_open_snapshot_does_not_see_a_rollback(client: Client, savepoints: CacheSavepoints) -> None:
    client("SET", "old", 1)
    await savepoints.set("a")
    client("RENAME", "old", "new")
    with closing(KeyspaceSnapshot(client.node.keyspace)) as view:
        assert await savepoints.roll_back("a")
        assert [key for _, key, _, _ in view.items()] == [b"new"]


async def test_changed_keys_invalidate_watches_and_tracking_without_events(
    client: Client, savepoints: CacheSavepoints
) -> None:
    client("CONFIG", "SET", "notify-keyspace-events", "KEAn")
    client("MSET", "changed", 1, "same", 1)
    await savepoints.set("a")
    client("SET", "changed", 2)
    client("SETNX", "same", 2)
    subscriber, tracker, loser, winner = (client.new_client() for _ in range(4))
    subscriber("PSUBSCRIBE", "*")
    tracker("HELLO", 3)
    tracker("CLIENT", "TRACKING", "ON")
    tracker("MGET", "changed", "same")
    for watcher, key in ((loser, "changed"), (winner, "same")):
        watcher("WATCH", key)
        watcher("MULTI")
    assert await savepoints.roll_back("a")
    assert loser("EXEC") is NULL_ARRAY_REPLY
    assert winner("EXEC") == []
    assert tracker.pushed == [[b"invalidate", [b"changed"]]]
    assert not subscriber.pushed
    client("DEL", "same")
    assert len(subscriber.pushed) == 2


async def test_blocked_clients_get_restored_data_at_each_rollback(client: Client, savepoints: CacheSavepoints) -> None:
    client("RPUSH", "list", "job")
    client("ZADD", "sorted", 1, "job")
    client("XADD", "stream", "1-1", "job", 1)
    client("XGROUP", "CREATE", "stream", "group", 0)
    await savepoints.set("a")
    client("DEL", "list", "sorted")
    client("XGROUP", "SETID", "stream", "group", "$")
    idle = client.new_client().call_blocking("BLPOP", "other", 0)
    for _ in range(2):
        commands = "BLPOP list 0", "BZPOPMIN sorted 0", "XREADGROUP GROUP group me BLOCK 0 STREAMS stream >"
        replies = [client.new_client().call_blocking(*command.split()) for command in commands]
        assert await savepoints.roll_back("a")
        assert all("job" in str(reply.result()) for reply in replies)
    assert not idle.done()


@pytest.mark.parametrize("key", ["old", "new"])
async def test_blocked_reader_follows_a_stream_whose_id_goes_back(
    client: Client, savepoints: CacheSavepoints, key: str
) -> None:
    client("XADD", "old", "1-1", "field", "saved")
    await savepoints.set("a")
    client("XADD", key, "9-1", "field", "undone")
    reply = client.new_client().call_blocking("XREAD", "BLOCK", 0, "STREAMS", "other", key, 0, "$")
    assert await savepoints.roll_back("a")
    assert not reply.done()
    client("XADD", key, "2-1", "field", "next")
    ((_, entries),) = reply.result()
    assert [entry_id for entry_id, _ in entries] == [b"2-1"]


async def test_server_state_returns_but_scripts_and_logins_stay(client: Client, savepoints: CacheSavepoints) -> None:
    for name in ("changed", "deleted"):
        client("ACL", "SETUSER", name, "on", ">secret", "~*", "+@all")
    client("FUNCTION", "LOAD", LIBRARY)
    flushed = client("SCRIPT", "LOAD", "return 1")
    worker = client.new_client()
    worker("AUTH", "changed", "secret")
    reads = [("CONFIG", "GET", "*"), ("ACL", "LIST"), ("FUNCTION", "DUMP")]
    before = [client(*read) for read in reads]
    await savepoints.set("a")
    client(
        "CONFIG", "SET", "requirepass", "secret", "client-output-buffer-limit", "normal 1mb 0 0", "maxmemory", 1 << 30
    )
    client("ACL", "SETUSER", "changed", "-get")
    client("ACL", "SETUSER", "added")
    client("ACL", "DELUSER", "deleted")
    client("FUNCTION", "LOAD", "REPLACE", LIBRARY.replace("one", "two"))
    client("SCRIPT", "FLUSH")
    loaded = client("SCRIPT", "LOAD", "return 2")
    assert await savepoints.roll_back("a")
    assert [client(*read) for read in reads] == before
    assert client("SCRIPT", "EXISTS", flushed, loaded) == [1, 1]
    assert worker("GET", "key") is None


async def test_first_change_of_the_default_user_needs_the_files(client: Client, savepoints: CacheSavepoints) -> None:
    await savepoints.set("a")
    client("ACL", "SETUSER", "default", "-keys")
    assert not await savepoints.roll_back("a")


@pytest.mark.parametrize("write", ["redis.call('del', 'key')", "redis.call('flushall')"])
async def test_running_script_is_aborted(client: Client, savepoints: CacheSavepoints, write: str) -> None:
    client("SET", "key", 1)
    await savepoints.set("a")
    reply = start_busy_script(client, "EVAL", f"{write} while true do end", 0)
    assert await savepoints.roll_back("a")
    assert client("GET", "key") == b"1"
    with pytest.raises(CommandError, match="a snapshot was restored"):
        await reply


async def test_savepoint_waits_for_a_running_script(client: Client, savepoints: CacheSavepoints) -> None:
    script = "redis.call('set', 'first', 1) for i = 1, 1e6 do end redis.call('set', 'last', 1)"
    start_busy_script(client, "EVAL", script, 0)
    await savepoints.set("a")
    assert await savepoints.roll_back("a")
    assert client("DBSIZE") == 2


async def test_pause_ends_and_its_held_writes_are_undone(client: Client, savepoints: CacheSavepoints) -> None:
    await savepoints.set("a")
    client("CLIENT", "PAUSE", 100_000)
    held = client.new_client().call_blocking("SET", "key", 1)
    assert await savepoints.roll_back("a")
    assert held.result() == "OK"
    assert client("DBSIZE") == 0
