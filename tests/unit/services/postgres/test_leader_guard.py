"""The conditions under which a member's Patroni may take the leader key."""

import json
from types import SimpleNamespace

import pytest

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from net.http.fetch import FetchFailed
from services.postgres.replication import leader_guard
from services.postgres.replication.roles import MemberStatus
from services.postgres.spec import PATRONI_PREFIX

LEADER = PATRONI_PREFIX + b"leader"
ACQUIRE = pb.TxnRequest(compare=[{"key": LEADER, "target": pb.Compare.CREATE}])
RENEW = pb.TxnRequest(compare=[{"key": LEADER, "target": pb.Compare.VALUE}], failure=[{"request_txn": ACQUIRE}])
SWITCHOVER = {"leader": "a", "member": "b"}
BOTH = {"leader": "a", "sync_standby": "b,c", "quorum": 1}


def make_guard(keys, positions, role="replica"):
    async def read(request):
        value = keys.get(request.key.removeprefix(PATRONI_PREFIX).decode())
        text = value if isinstance(value, str) else json.dumps(value)
        return pb.RangeResponse(kvs=[] if value is None else [{"value": text.encode()}])

    async def delete(request):
        del keys[request.success[0].request_delete_range.key.removeprefix(PATRONI_PREFIX).decode()]

    async def request(member, *_):
        if member not in positions:
            raise FetchFailed("unreachable")
        return SimpleNamespace(body=json.dumps({"xlog": {"received_location": positions[member]}}))

    kv = SimpleNamespace(range=read, txn=delete)
    clock = SimpleNamespace(monotonic_s=lambda: 0.0)
    links = SimpleNamespace(request=request, statuses={"b": MemberStatus("running", role)})
    return leader_guard.LeaderGuard("b", links, kv, clock)


@pytest.mark.parametrize(
    ("failover", "sync", "positions", "is_admitted"),
    [
        (SWITCHOVER, BOTH, {"b": 5, "c": 5}, True),
        (SWITCHOVER, BOTH, {"b": 4, "c": 5}, False),
        (SWITCHOVER, BOTH, {"b": 5}, False),
        (SWITCHOVER, {"leader": "a", "sync_standby": "b", "quorum": 0}, {}, True),
        ({"member": "b"}, BOTH, {"b": 4, "c": 5}, True),
        (None, BOTH, {}, True),
    ],
    ids=["equal", "behind", "no response", "only voter", "forced failover", "ordinary election"],
)
async def test_a_candidate_needs_the_wal_of_the_other_voter(monkeypatch, failover, sync, positions, is_admitted):
    monkeypatch.setattr(leader_guard, "COMPARISON_S_MAX", 0.01)
    guard = make_guard(keys := {"failover": failover, "sync": sync}, positions)
    assert [await guard.admit(ACQUIRE) for _ in range(2)] == [is_admitted] * 2  # Patroni retries after a timeout.
    assert ("failover" in keys) == is_admitted


@pytest.mark.parametrize("request_", [RENEW, ACQUIRE], ids=["renew", "acquire"])
@pytest.mark.parametrize(
    ("keys", "is_admitted"),
    [
        ({}, True),
        ({"sync": {"leader": "b"}}, True),
        ({"sync": {"leader": "c"}}, False),
        ({"sync": {"leader": "c"}, "leader": "b"}, True),
    ],
)
async def test_only_the_latest_primary_can_create_its_key_again(request_, keys, is_admitted):
    assert await make_guard(keys, {}, "primary").admit(request_) == is_admitted
