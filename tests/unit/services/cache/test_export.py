"""SYNC, as `redis-cli --rdb` uses it, and the IMPORT commands."""

import asyncio
import os

import pytest

from plugin.errors import OperatorError
from services.cache.commands import export
from services.cache.keyspace.keyspace_snapshot import KeyspaceSnapshot
from services.cache.operations.importing import commands, migration
from services.cache.protocol.reply import CommandError
from services.cache.rdb.files import KeyRecord, RdbFile
from tests.unit.services.cache.client import databases_of
from tests.unit.services.cache.sample_data import fill
from tests.waiting import until


def start_export(client, stream):
    client.session.stream = stream
    client("REPLCONF", "capa", "eof", "rdb-only", 1)
    return client.call_blocking("SYNC")


def keys_in(data):
    header, _, rest = data.partition(b"\r\n")
    assert header == b"$EOF:" + rest[-40:]
    databases = {}
    for record in RdbFile(rest[:-40]).records():
        if isinstance(record, KeyRecord):
            assert record.key not in databases.setdefault(record.database, {})
            databases[record.database][record.key] = record.value, record.deadline_ms
    return databases


@pytest.mark.parametrize("snapshot_ends_first", [False, True])
async def test_export_is_point_in_time_during_writes_and_snapshot(client, monkeypatch, snapshot_ends_first):
    monkeypatch.setattr(export, "CHUNK_BYTES", 200)
    fill(client, field_expiration=True)
    for number in range(200):
        client("HSETEX", f"h{number}", "EX", 1, "FIELDS", 1, "f", number)
    view = KeyspaceSnapshot(client.node.keyspace)
    view.save_before_write([key for keys in databases_of(client.node).values() for key in keys])  # Copies all values.
    expected = {(number, key): (value, deadline_ms) for number, key, deadline_ms, value in view.items()}
    view.close()
    writer = client.new_client()
    parts = []
    snapshots = []

    async def stream(data):
        parts.append(data)
        client.clock.now_s += 0.5
        for number in range(len(parts) % 10, 200, 10):
            writer("HSET" if number % 2 else "HMGET", f"h{number}", "f", "changed")
        writer("SET", f"new{len(parts)}", 1)
        if len(parts) == 3:
            snapshots.append(KeyspaceSnapshot(client.node.keyspace))
        if len(parts) == 6 and snapshot_ends_first:
            snapshots.pop().close()

    last = await start_export(client, stream)
    for snapshot in snapshots:
        snapshot.close()
    exported = keys_in(b"".join(parts) + last)
    assert len(parts) > 20
    assert {(number, key): each for number, keys in exported.items() for key, each in keys.items()} == expected
    assert not client.node.keyspace.views


@pytest.mark.parametrize("cause", ["disconnected", "stalled"])
async def test_an_aborted_export_releases_the_keys(client, monkeypatch, cause):
    monkeypatch.setattr(export, "STALLED_S_MAX", 0.05 if cause == "stalled" else 60)
    started = asyncio.Event()
    closed = asyncio.Event()
    client.session.close = closed.set

    async def stream(_):
        started.set()
        await asyncio.Event().wait()

    reply = start_export(client, stream)
    await started.wait()
    if cause == "disconnected":
        with pytest.raises(CommandError, match="another export is in progress"):
            start_export(client.new_client(), stream)
        reply.cancel()
    else:
        await closed.wait()
    await until(lambda: not client.node.keyspace.views)


def test_a_replica_is_rejected(client):
    client("REPLCONF", "capa", "eof", "capa", "psync2")
    with pytest.raises(CommandError, match="accepts no replicas"):
        client("SYNC")


def test_a_lagging_import_keeps_a_key_whose_deadline_the_source_extended(client):
    past_ms = int(client.clock.now_s * 1000) - 5000
    client("IMPORT", "HOLD", 60)
    client("IMPORT", "APPLY", "SET", "session", "data", "PXAT", past_ms)
    client("IMPORT", "APPLY", "SET", "other", "data", "PXAT", past_ms)
    client.node.keyspace.expire_due(10)
    assert client("IMPORT", "APPLY", "PERSIST", "session") == 1
    client("IMPORT", "HOLD", 0)
    client.node.keyspace.expire_due(10)
    assert (client("GET", "session"), client("DBSIZE")) == (b"data", 1)


@pytest.mark.parametrize("text", ["GET a", "BLPOP a 0", "EVAL return 0", "IMPORT APPLY DEL a", "SET a", "NOSUCH a"])
def test_import_applies_only_plain_writes(client, text):
    with pytest.raises(CommandError, match=r"cannot run|wrong number|unknown command"):
        client("IMPORT", "APPLY", *text.split())


def test_import_needs_the_permission_for_the_inner_command(client):
    client("ACL", "SETUSER", "importer", "on", "nopass", "~*", "+import", "+set")
    importer = client.new_client()
    importer("AUTH", "importer", "")
    importer("IMPORT", "APPLY", "SET", "a", 1)
    with pytest.raises(CommandError, match="NOPERM"):
        importer("IMPORT", "APPLY", "FLUSHALL")


def test_large_values_are_imported_in_chunks(client, monkeypatch):
    monkeypatch.setattr(commands, "ELEMENTS_MAX", 2)
    monkeypatch.setattr(commands, "BYTES_MAX", 100)
    fill(client, field_expiration=True)
    client("EXPIRE", "list", 1000)
    for key, (value, deadline_ms) in databases_of(client.node)[0].items():
        client("SET", "copy", "replaced", "EX", 5)
        for argv in commands.commands_for_record(KeyRecord(0, b"copy", deadline_ms, value)):
            client("IMPORT", "APPLY", *argv)
        assert databases_of(client.node)[0][b"copy"] == (value, deadline_ms), key


def test_only_the_trim_limit_is_removed():
    assert commands.without_trim_limit(b"XADD limit KEEPREF MAXLEN = 5 LIMIT 9 1-1 limit 3".split()) == (
        b"XADD limit KEEPREF MAXLEN = 5 1-1 limit 3".split()
    )
    assert commands.without_trim_limit(b"XADD s 1-1 limit 3".split()) == b"XADD s 1-1 limit 3".split()


def test_an_import_applies_pfcount_which_redis_replicates(client):
    client("IMPORT", "APPLY", "PFADD", "visitors", "a", "b")
    assert client("IMPORT", "APPLY", "PFCOUNT", "visitors") == 2


def test_a_large_string_that_expires_during_its_import_leaves_no_remainder(client):
    record = KeyRecord(0, b"large", client.node.keyspace.now_ms + 1, bytes(commands.BYTES_MAX + 1))
    for argv in commands.commands_for_record(record):
        client("IMPORT", "APPLY", *argv)
        client.clock.now_s += 1
        client.node.keyspace.update_time()
        client.node.keyspace.expire_due(10)
        client.node.flush_effects()
    assert client("DBSIZE") == 0


@pytest.mark.parametrize(("is_overwritten", "header"), [(False, b"REDIS0012"), (True, b"REDIS0010")])
async def test_an_export_needs_redis_7_4_only_while_a_field_has_a_deadline(client, is_overwritten, header):
    client("HSETEX", "h", "EX", 100, "FIELDS", 1, "f", "v")
    if is_overwritten:
        client("SET", "h", "text")
    parts = []

    async def stream(data):
        parts.append(data)

    await start_export(client, stream)
    assert parts[1].startswith(header)


def test_an_import_from_a_pipe_is_rejected_with_the_reason():
    reading, writing = os.pipe()
    with os.fdopen(reading), os.fdopen(writing, "w"), pytest.raises(OperatorError, match="not seekable"):
        migration.import_file(f"/dev/fd/{reading}", None, None, flush=False)
