"""The faults of the etcd protocol, with etcdctl, grpcio and etcd3gw."""

import json
import subprocess
import time
from itertools import count
from queue import SimpleQueue

import grpc
import pytest
import requests

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub, WatchStub
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest
from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockStub
from plugin.errors import OperatorError
from tests.conformance.clusters import wait_for
from tests.conformance.faults.service_cluster import (
    DELAY_S,
    LONG_DELAY,
    WAIT_S,
    ClientError,
    cluster_fixture,
    grpc_read,
    hints_of,
)

cluster = cluster_fixture("kv,lock,registry")
_numbers = count()


@pytest.fixture
def channel(cluster):
    with grpc.insecure_channel(cluster.address("kv"), [("grpc.use_local_subchannel_pool", 1)]) as opened:
        yield opened


@pytest.fixture
def key():
    return f"key-{next(_numbers)}"


@pytest.fixture(scope="module")
def json_client(cluster):
    with cluster.client("etcd") as call:
        yield call


def put(channel, key, value="1", timeout=WAIT_S):
    return KVStub(channel).Put(pb.PutRequest(key=key.encode(), value=value.encode()), timeout=timeout)


def read(channel, key, **options):
    return grpc_read(KVStub(channel).Range, pb.RangeRequest(key=key.encode(), **options))


def watch(channel, key):
    request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key.encode()))
    return WatchStub(channel).Watch(iter([request]), timeout=WAIT_S)


def run_etcdctl(cluster, *arguments):
    command = ["etcdctl", "--endpoints", cluster.address("kv"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)


@pytest.mark.usefixtures("etcdctl")
@pytest.mark.parametrize(
    ("fault", "message", "is_applied"),
    [
        ("drop-request", "code = Unavailable", False),
        ("drop-response", "code = Unavailable", True),
        ("error", "Error: etcdserver: no leader", False),
        ("error=TooManyRequests", "etcdserver: too many requests", False),
        ("error=Timeout", "Error: etcdserver: request timed out", False),
        ("error-after", "Error: etcdserver: request timed out", True),
        ("error-after=TimeoutDueToLeaderFail", "possibly due to previous leader failure", True),
    ],
)
def test_failed_put(cluster, channel, key, fault, message, is_applied):
    with cluster.fault(f"etcd:Put:{key}#1 {fault}") as rule:
        assert message in run_etcdctl(cluster, "put", key, "1").stderr
        assert [each.is_applied for each in hints_of(rule, "Put")] == [is_applied]
    assert read(channel, key).count == is_applied


@pytest.mark.usefixtures("etcdctl")
def test_etcdctl_retries_a_read_after_a_leader_change(cluster, channel, key):
    put(channel, key)
    with cluster.fault(f"etcd:Range:{key}#1 error=LeaderChanged"):
        done = run_etcdctl(cluster, "get", key, "--print-value-only")
    assert done.stdout == "1\n"
    assert "etcdserver: leader changed" in done.stderr


@pytest.mark.parametrize(
    ("fault", "message", "is_applied"),
    [
        ("drop-request", "ConnectionFailedError", False),
        ("drop-response", "ConnectionFailedError", True),
        ("error", "etcdserver: no leader", False),
        ("error-after", "etcdserver: request timed out", True),
    ],
)
def test_failed_put_as_json(cluster, json_client, key, fault, message, is_applied):
    with cluster.fault(f"etcd:Put:{key} {fault}"), pytest.raises(ClientError, match=message):
        json_client("put", key, "1")
    assert json_client("get", key) == ["1"] * is_applied


def test_a_delayed_put_overwrites_its_own_retry(cluster, channel, key):
    read(channel, key)
    with cluster.fault(f"etcd:Put:{key}#1 delay={LONG_DELAY}"):
        with pytest.raises(grpc.RpcError, match="DEADLINE_EXCEEDED"):
            put(channel, key, "first", timeout=DELAY_S * 2)
        put(channel, key, "second")
        assert read(channel, key).kvs[0].version == 1
    wait_for("the late put is applied", lambda: read(channel, key).kvs[0].value == b"first", WAIT_S)


def test_a_put_is_visible_while_its_response_is_delayed(cluster, channel, key):
    with cluster.fault(f"etcd:Put:{key} delay-response={LONG_DELAY}"):
        call = KVStub(channel).Put.future(pb.PutRequest(key=key.encode()), timeout=WAIT_S)
        wait_for("the put is applied", lambda: read(channel, key).count == 1, WAIT_S)
        assert not call.done()
    assert call.result().header.revision == read(channel, key).kvs[0].mod_revision


@pytest.mark.parametrize("fault", ["delay", "delay-response"])
def test_a_delay_keeps_the_error_of_the_request(cluster, channel, fault):
    with cluster.fault(f"etcd:LeaseRevoke {fault}={DELAY_S}s"):
        started_s = time.monotonic()
        with pytest.raises(grpc.RpcError, match="requested lease not found"):
            LeaseStub(channel).LeaseRevoke(pb.LeaseRevokeRequest(ID=7), timeout=WAIT_S)
        assert time.monotonic() - started_s >= DELAY_S - 0.01


@pytest.mark.parametrize(
    ("fault", "message"), [("error", "no leader"), ("drop-request", "UNAVAILABLE"), ("drop-response", "UNAVAILABLE")]
)
def test_a_watch_fails_at_its_start(cluster, channel, key, fault, message):
    with cluster.fault(f"etcd:Watch#1 {fault}"):
        with pytest.raises(grpc.RpcError, match=message):
            next(watch(channel, key))
        read(channel, key)
        assert next(watch(channel, key)).created


@pytest.mark.parametrize("fault", ["drop-request", "drop-response"])
def test_a_json_watch_loses_its_connection(cluster, fault):
    with cluster.fault(f"etcd:Watch {fault}"), pytest.raises(requests.ConnectionError):
        requests.post(f"http://{cluster.address('kv')}/v3/watch", json={"create_request": {"key": "YQ=="}}, timeout=5)


def test_compacted_cancels_one_watcher_of_an_open_stream_and_keeps_the_history(cluster, channel, key):
    outgoing = SimpleQueue()
    responses = WatchStub(channel).Watch(iter(outgoing.get, None), timeout=WAIT_S)

    def create():
        outgoing.put(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key.encode())))
        return next(responses).watch_id

    old_revision = put(channel, key, "old").header.revision
    healthy = create()
    with cluster.fault(f"etcd:Watch:{key}#1 compacted") as rule:
        faulted = create()
        revision = put(channel, key, "new").header.revision
        by_id = {each.watch_id: each for each in (next(responses), next(responses))}
        assert [each.fault for each in rule.entries() if each.fault] == ["compacted"]
    outgoing.put(None)
    assert (by_id[faulted].canceled, by_id[faulted].compact_revision, by_id[faulted].events) == (True, revision, [])
    assert by_id[healthy].events[0].kv.value == b"new"
    assert read(channel, key, revision=old_revision).kvs[0].value == b"old"


@pytest.mark.usefixtures("etcdctl")
def test_etcdctl_reports_a_compacted_watch(cluster, channel, key):
    revision = put(channel, key).header.revision
    put(channel, key)
    with cluster.fault(f"etcd:Watch:{key} compacted"):
        done = run_etcdctl(cluster, "watch", key, "--rev", str(revision))
    assert "required revision has been compacted" in done.stderr
    assert "PUT" not in done.stdout


def test_a_json_watch_is_compacted(cluster, channel):
    url = f"http://{cluster.address('kv')}/v3/watch"
    body = {"create_request": {"key": "YQ=="}}
    with cluster.fault("etcd:Watch:a compacted"), requests.post(url, json=body, stream=True, timeout=WAIT_S) as stream:
        results = (json.loads(line)["result"] for line in stream.iter_lines())
        assert next(results)["created"]
        revision = put(channel, "a").header.revision
        assert next(results)["compact_revision"] == str(revision)


def test_stale_affects_only_serializable_reads(cluster, channel, key):
    put(channel, key, "old")
    revision = put(channel, key, "new").header.revision
    with cluster.fault("etcd:Range stale") as rule:
        stale = read(channel, key, serializable=True)
        assert (stale.kvs[0].value, stale.header.revision) == (b"old", revision - 1)
        assert read(channel, key).kvs[0].value == b"new"
        assert read(channel, "never written", serializable=True).header.revision == revision
        KVStub(channel).DeleteRange(pb.DeleteRangeRequest(key=key.encode()))
        assert read(channel, key, serializable=True).kvs[0].value == b"new"
        assert rule.hits == 2


def test_hints(cluster, channel, key):
    with cluster.fault(None) as rule:
        lease = LeaseStub(channel).LeaseGrant(pb.LeaseGrantRequest(TTL=7)).ID
        next(LeaseStub(channel).LeaseKeepAlive(iter([pb.LeaseKeepAliveRequest(ID=lease)])))
        LockStub(channel).Lock(LockRequest(name=b"leased", lease=lease))
        LockStub(channel).Lock(LockRequest(name=b"unleased"))
        put(channel, key)
        read(channel, key)
        read(channel, key, serializable=True)
        KVStub(channel).Txn(pb.TxnRequest(success=[pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))]))
        next(watch(channel, key))
        assert [each.worthwhile_kinds for each in hints_of(rule, "Watch", 2)] == [["error"], ["compacted"]]
        assert hints_of(rule, "LeaseGrant")[0].expiry_s == 7
        assert hints_of(rule, "LeaseKeepAlive")[0].worthwhile_kinds == []
        assert [(each.expiry_s, each.is_idempotent) for each in hints_of(rule, "Lock", 2)] == [(7, True), (60, False)]
        assert not any(each.ends_stream for each in rule.entries() if each.operation == "Lock")
        assert len(hints_of(rule, "Put")[0].worthwhile_kinds) == 6
        assert hints_of(rule, "Txn")[0].worthwhile_kinds == ["error", "delay-response"]
        assert ["stale" in each.worthwhile_kinds for each in hints_of(rule, "Range", 2)] == [False, True]


@pytest.mark.parametrize("rule", ["etcd:Range error-after", "etcd:Put compacted", "etcd:Put error=LeaderChanged"])
def test_a_fault_that_etcd_cannot_show_is_rejected(cluster, rule):
    with pytest.raises(OperatorError), cluster.fault(rule):
        pass


def test_the_services_that_use_kv_get_no_faults(cluster):
    with cluster.fault("etcd:* error") as rule:
        lock, consul = (f"http://{cluster.address(name)}/v1" for name in ("lock", "registry"))
        assert requests.post(f"{lock}/lock/locks/own/acquire", json={}, timeout=WAIT_S).ok
        assert requests.put(f"{consul}/agent/service/register", json={"Name": "web"}, timeout=WAIT_S).ok
        assert requests.get(f"http://{cluster.address('kv')}/health", timeout=WAIT_S).ok
        assert {each["state"] for each in json.loads(cluster.command("status", "--json"))} == {"running"}
        assert rule.hits == 0
