"""Tests restoring kv from snapshot files that etcd writes in unusual states."""

import hashlib
import io
import random

import pytest

from cluster.pb.etcd.authpb import auth_pb2
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import CompactionRequest
from cluster.pb.etcd.mvccpb.kv_pb2 import KeyValue
from cluster.users import records as user_records
from cluster.users.directory import Directory
from plugin.backup.files import DamagedBackup
from services.kv import commands
from services.kv.auth.snapshot_buckets import read_auth_buckets, write_auth_buckets
from services.kv.errors import RequestRejected
from services.kv.mvcc.etcd_file import read_etcd_file
from services.kv.mvcc.revision import record_key, tombstone_key
from services.kv.mvcc.snapshots import SnapshotReader, read_snapshot
from services.kv.operations.backup import REVISIONS_AHEAD, KvBackup
from storage.bolt import BadBoltFile, BoltFile, write_file
from storage.memory import MemoryEngine


def put(key, revision):
    pair = KeyValue(key=key, create_revision=2, mod_revision=revision, version=1, value=b"v%d" % revision)
    return record_key(revision, 0), pair.SerializeToString()


def delete(key, revision):
    return tombstone_key(revision, 0), KeyValue(key=key).SerializeToString()


def snapshot_file(**buckets):
    data = b"".join(write_file({name.encode(): (lambda rows=rows: sorted(rows)) for name, rows in buckets.items()}))
    return data + hashlib.sha256(data).digest()


@pytest.fixture
def restore(tmp_path):
    async def run(*, exact, **buckets):
        path = tmp_path / "snapshot.db"
        path.write_bytes(snapshot_file(**buckets))
        [seed] = KvBackup("kv", is_exact=exact).read_foreign_snapshot(path, [])
        store, _ = await read_snapshot(MemoryEngine(), seed.state())
        return store, list(seed.commands)

    return run


async def test_revisions_continue_beyond_those_of_the_old_cluster(restore):
    store, first_commands = await restore(exact=False, key=[put(b"a", 2), put(b"a", 3)])
    assert store.revision == 3 + REVISIONS_AHEAD
    assert first_commands == [commands.encode(commands.COMPACT, CompactionRequest(revision=store.revision))]


async def test_exact_restore_keeps_revision_and_history(restore):
    store, first_commands = await restore(exact=True, key=[put(b"a", 2), put(b"a", 3)])
    assert (store.revision, store.compact_revision, first_commands) == (3, -1, [])
    assert len(store.key_history(b"a").records) == 2


async def test_snapshot_of_an_etcd_restored_with_bump_revision(restore):
    marker = record_key(1_000_002, 0)
    store, _ = await restore(exact=True, key=[put(b"a", 2), (marker, b"")], meta=[(b"scheduledCompactRev", marker)])
    assert store.revision == 1_000_002
    assert [key for key, _ in store.live.items()] == [b"a"]


async def test_compaction_in_progress_is_completed(restore):
    # etcd has deleted revisions 2 and 3 so far.
    records = [put(b"a", 4), put(b"b", 5), put(b"a", 6), delete(b"b", 7), put(b"c", 8), put(b"a", 9)]
    meta = [(b"finishedCompactRev", record_key(1, 0)), (b"scheduledCompactRev", record_key(8, 0))]
    store, _ = await restore(exact=True, key=records, meta=meta)
    with pytest.raises(RequestRejected):
        store.check_revision(3, store.revision)
    assert list(store.engine.scan(None, None)) == [put(b"a", 6), put(b"c", 8), put(b"a", 9)]


def test_users_and_roles_survive_a_round_trip():
    permission = auth_pb2.Permission(permType=auth_pb2.Permission.WRITE, key=b"a", range_end=b"\0")
    role = auth_pb2.Role(name=b"reader", keyPermission=[permission])
    password = b"$2a$10$" + b"." * 53
    user = auth_pb2.User(name=b"root", password=password, roles=["reader", "root"], options={})
    buckets = {
        "auth": [(b"authEnabled", b"\1"), (b"authRevision", (1).to_bytes(8, "big"))],
        "authUsers": [(b"root", user.SerializeToString())],
        "authRoles": [(b"reader", role.SerializeToString())],
    }
    records = read_auth_buckets(BoltFile(io.BytesIO(snapshot_file(**buckets))))
    directory = Directory({user_records.record_key(each): user_records.encode_record(each) for each in records})
    assert directory.requirements == {"kv": True, "lock": True}
    assert write_auth_buckets(directory, is_required=True) == {name.encode(): rows for name, rows in buckets.items()}


@pytest.mark.parametrize("user", [b"", b"\xff", auth_pb2.User(name=b"a", password=b"plain").SerializeToString()])
async def test_malformed_user_is_rejected(restore, user):
    with pytest.raises(DamagedBackup, match="a user or role cannot be read"):
        await restore(exact=False, authUsers=[(b"a", user)])


@pytest.mark.parametrize(
    "buckets",
    [
        {"key": [(b"short", b"")]},
        {"key": [(record_key(2, 0), b"\xff")]},
        {"key": [(record_key(2**63, 0), b"")]},
        {"lease": [(b"1", b"\xff")]},
        {"lease": [(b"1", b"")]},
        {"meta": [(b"finishedCompactRev", b"")]},
    ],
)
async def test_content_that_kv_cannot_load_fails_the_restore(restore, buckets):
    with pytest.raises(DamagedBackup):
        await restore(exact=False, **buckets)


def test_a_mutated_file_is_rejected_or_loads():
    rng = random.Random(1)
    meta = [(b"scheduledCompactRev", record_key(3, 0))]
    good = snapshot_file(key=[put(b"a", 2), delete(b"a", 3), put(b"b", 4)], lease=[(b"1", b"\x08\x01")], meta=meta)
    used = [position for position, byte in enumerate(good[:-32]) if byte]
    rejected = 0
    for _ in range(500):
        data = bytearray(good)
        data[rng.choice(used)] = rng.randrange(256)
        try:
            chunks = list(read_etcd_file(io.BytesIO(data)))
        except BadBoltFile:
            rejected += 1
            continue
        reader = SnapshotReader(MemoryEngine())
        reader.feed(b"".join(chunks))
        reader.finish()
    assert 0 < rejected < 500
