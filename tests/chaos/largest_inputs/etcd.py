"""etcd's API: puts, transactions, deletions, lease expiry, compaction, locks and elections; also via the gateway."""

from base64 import b64decode, b64encode

import grpc

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub
from cluster.pb.etcd.v3electionpb import v3election_pb2, v3election_pb2_grpc
from cluster.pb.etcd.v3lockpb import v3lock_pb2, v3lock_pb2_grpc
from tests.chaos.largest_inputs.clients import Clients, Verify, eventually
from tests.chaos.largest_inputs.content import KIB, Content, assert_same

PAYLOAD_BYTES = 1536 * KIB - 64
"""The request limit, less the encoding of a put."""
ENDPOINTS = "ETCDCTL_ENDPOINTS"


def write(clients: Clients, content: Content) -> Verify:
    kv = clients.grpc(ENDPOINTS, KVStub)
    leases = clients.grpc(ENDPOINTS, LeaseStub)

    def read(prefix: bytes, **options) -> pb.RangeResponse:
        return kv.Range(pb.RangeRequest(key=prefix + b"/", range_end=prefix + b"0", **options))

    expected = {b"kept/": content.randbytes(PAYLOAD_BYTES - 5), b"kept/" + content.randbytes(PAYLOAD_BYTES - 5): b""}
    for key, value in expected.items():
        kv.Put(pb.PutRequest(key=key, value=value))
    puts = {b"kept/" + content.randbytes(6 * KIB): content.randbytes(6 * KIB - 20) for _ in range(128)}
    kv.Txn(pb.TxnRequest(success=[{"request_put": {"key": key, "value": value}} for key, value in puts.items()]))
    expected |= puts

    # The keys of the lease exceed one command. A lease that expires early is replaced.
    lease = 0
    attached = 0
    while attached < 12:
        if not lease or not leases.LeaseKeepAlive([pb.LeaseKeepAliveRequest(ID=lease)])[0].TTL:
            lease = leases.LeaseGrant(pb.LeaseGrantRequest(TTL=5)).ID
        try:
            kv.Put(pb.PutRequest(key=b"leased/" + content.randbytes(PAYLOAD_BYTES - 7), lease=lease))
            attached += 1
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.NOT_FOUND:
                raise
    deleted = b"deleted/" + content.randbytes(PAYLOAD_BYTES - 8)
    kv.Put(pb.PutRequest(key=deleted))
    kv.DeleteRange(pb.DeleteRangeRequest(key=deleted, prev_kv=True))

    # A queue entry's transaction contains the name several times.
    holder = leases.LeaseGrant(pb.LeaseGrantRequest(TTL=9_000_000_000)).ID
    request = v3lock_pb2.LockRequest(name=b"kept/" + content.text(PAYLOAD_BYTES // 8).encode(), lease=holder)
    expected[clients.grpc(ENDPOINTS, v3lock_pb2_grpc.LockStub).Lock(request).key] = b""
    elections = clients.grpc(ENDPOINTS, v3election_pb2_grpc.ElectionStub)
    first, second = (content.randbytes(PAYLOAD_BYTES - 512) for _ in range(2))
    leader = elections.Campaign(v3election_pb2.CampaignRequest(name=b"kept/leader", lease=holder, value=first)).leader
    elections.Proclaim(v3election_pb2.ProclaimRequest(leader=leader, value=second))
    expected[leader.key] = second

    eventually("the leased keys expire", lambda: not read(b"leased", count_only=True).count)
    try:
        kv.Compact(pb.CompactionRequest(revision=read(b"leased").header.revision, physical=True))
    except grpc.RpcError as error:
        if error.code() is not grpc.StatusCode.OUT_OF_RANGE:  # A repeated request.
            raise

    def verify() -> None:
        assert_same("keys", {each.key: each.value for each in read(b"kept").kvs}, expected)
        assert read(b"leased", count_only=True).count == read(b"deleted", count_only=True).count == 0

    return verify


def write_through_gateway(clients: Clients, content: Content) -> Verify:
    http = clients.http("ORRERY_GATEWAY_URL")
    value = content.randbytes(PAYLOAD_BYTES - 7)
    key = {"key": b64encode(b"gateway").decode()}
    http("POST", "/v3/kv/put", {**key, "value": b64encode(value).decode()})

    def verify() -> None:
        assert_same("values", {b64decode(each["value"]) for each in http("POST", "/v3/kv/range", key)["kvs"]}, {value})

    return verify
