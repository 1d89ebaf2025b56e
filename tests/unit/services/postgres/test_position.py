"""The detection of an older copy of a member's directory, and the condition for routing to a new primary."""

import shutil
import sys
from types import SimpleNamespace

import grpc
import msgspec
import pytest

from cluster.clients.kv.errors import KvError
from cluster.external.directory import DATA, HOME
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from net.security.tls import TlsSection
from services.postgres.config import PostgresConfig, PostgresSection
from services.postgres.replication.links import Links
from services.postgres.replication.position import CHECKPOINT_OFFSET, RUN_FILE, begin_run, encode_record
from services.postgres.replication.roles import MemberStatus, derive_roles
from services.postgres.replication.settings import PROMOTION_FILE
from services.postgres.server.instance import Instance

SEGMENT_BYTES = 4096


def write_data(instance, wal, timeline=2, checkpoint=0):
    for name in ("global", "pg_wal"):
        (instance.node_dir / DATA / name).mkdir(parents=True, exist_ok=True)
    control = b"\1".ljust(CHECKPOINT_OFFSET, b"\0") + checkpoint.to_bytes(8, sys.byteorder)
    (instance.node_dir / DATA / "global" / "pg_control").write_bytes(control)
    (instance.node_dir / DATA / "pg_wal" / f"{timeline:08X}{0:016X}").write_bytes(wal.ljust(SEGMENT_BYTES, b"\0"))


@pytest.fixture
def instance(tmp_path):
    instance = Instance(PostgresSection(), str(tmp_path), TlsSection())
    write_data(instance, b"a" * 200)
    assert not begin_run(instance, b"")
    return instance


@pytest.mark.parametrize(
    ("change", "is_copy"),
    [
        ({"wal": b"a" * 300}, False),
        ({"wal": b"a" * 100}, True),
        ({"wal": b"", "checkpoint": 9000}, False),
        ({"wal": b"a" * 150 + b"b" * 20, "timeline": 3}, False),
    ],
    ids=["grown", "shorter", "recycled", "promoted within a partial record"],
)
def test_data_of_the_recorded_run_is_a_copy_only_if_it_is_shorter(instance, change, is_copy):
    record = encode_record(instance, 200)
    write_data(instance, **change)
    assert [begin_run(instance, record) for _ in range(3)] == [is_copy] * 3


def test_a_directory_of_another_run_is_a_copy_even_with_more_wal(instance):
    earlier = (instance.node_dir / RUN_FILE).read_text()
    begin_run(instance, encode_record(instance, 100))
    record = encode_record(instance, 200)
    (instance.node_dir / RUN_FILE).write_text(earlier)
    write_data(instance, b"a" * 300, timeline=3, checkpoint=250)
    assert begin_run(instance, record)


def test_a_new_clone_is_not_a_copy_before_its_first_record(instance):
    record = encode_record(instance, 200)
    shutil.rmtree(instance.node_dir / DATA)
    (instance.node_dir / RUN_FILE).unlink()
    assert not begin_run(instance, record)
    write_data(instance, b"", checkpoint=9000)
    assert not begin_run(instance, record)


@pytest.mark.parametrize(
    ("role", "parents", "history", "is_leader"),
    [
        ("primary", [1, 2], None, False),
        ("primary", [1, 2], b"[[1,5]]", False),
        ("primary", [1, 2], b"[[1,5],[2,9]]", True),
        ("primary", [1], b"[[1,5]]", True),
        ("primary", [1], b"[[1,5],[2,9]]", False),
        ("replica", [1, 2], b"[[1,5],[2,9]]", False),
    ],
    ids=["no kv", "not recorded", "recorded", "skipped number", "other parent", "not promoted yet"],
)
async def test_a_primary_gets_clients_and_replicas_only_after_kv_has_its_timeline(
    instance, role, parents, history, is_leader
):
    async def read_history(request):
        if history is None:
            raise KvError(grpc.StatusCode.UNAVAILABLE, "unavailable", definite=True)
        return pb.RangeResponse(kvs=[{"value": history}])

    history_file = instance.node_dir / DATA / "pg_wal" / "00000003.history"
    history_file.write_text("\n".join(f"{each}\t0/5\treason\n" for each in parents))
    links = promoting_member(instance, 200, role, SimpleNamespace(range=read_history))
    await links.poll("postgres-1")
    assert (links.is_promoting, links.has_failed_promotion) == (not is_leader, False)
    assert links.statuses["postgres-1"].is_leader == is_leader
    assert derive_roles(links.statuses).primary == ("postgres-1" if is_leader else "")


@pytest.mark.parametrize(
    ("is_retrying", "has_other_primary", "has_failed"), [(False, False, True), (True, False, False), (True, True, True)]
)
async def test_an_interrupted_promotion_fails_unless_an_election_is_open(
    instance, is_retrying, has_other_primary, has_failed
):
    links = promoting_member(instance, 503, "replica", None)
    links.is_retrying_promotion = is_retrying
    links.statuses["postgres-2"] = MemberStatus("running", "primary", is_leader=has_other_primary)
    await links.poll("postgres-1")
    assert (links.is_promoting, links.has_failed_promotion) == (True, has_failed)


def promoting_member(instance, status, role, kv):
    async def request(*arguments):
        body = msgspec.json.encode({"state": "running", "role": role, "timeline": 3})
        return SimpleNamespace(status=status, body=body)

    clock = SimpleNamespace(monotonic_s=lambda: 0.0)
    process = SimpleNamespace(tls=None, net=None, runtime=SimpleNamespace(clock=clock))
    config = PostgresConfig(postgres=PostgresSection(members=("postgres-1=127.0.0.1:1",), generated_password="a"))
    links = Links(process, config, instance, kv)
    links.request = request
    (instance.node_dir / HOME / PROMOTION_FILE).touch()
    return links
