"""Key permissions and the Auth API of a simulated kv, with the requests of etcd's security advisories."""

import asyncio
from typing import Any

import grpc
import pytest

from cluster.pb.etcd.authpb.auth_pb2 import Permission
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import AuthStub, KVStub, LeaseStub, WatchStub
from cluster.pb.etcd.v3lockpb.v3lock_pb2 import LockRequest
from cluster.pb.etcd.v3lockpb.v3lock_pb2_grpc import LockStub
from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes
from cluster.users.changes import Change
from cluster.users.records import Grant
from lab.sim.cluster import SimCluster
from runtime import Runtime
from runtime.sim import SwarmOptions, World, run
from services.kv import commands
from services.kv.api.request_context import RequestContext

DENIED = "etcdserver: permission denied"


async def outcome(call: Any) -> str:
    try:
        await call
    except grpc.aio.AioRpcError as error:
        return error.details() or ""
    return "ok"


def nested(**operation: Any) -> pb.TxnRequest:
    return pb.TxnRequest(success=[pb.RequestOp(request_txn=pb.TxnRequest(failure=[pb.RequestOp(**operation)]))])


async def check_permissions(channel: grpc.aio.Channel) -> None:
    auth = AuthStub(channel)
    kv = KVStub(channel)
    leases = LeaseStub(channel)
    while await outcome(auth.UserList(pb.AuthUserListRequest())) != "ok":
        await asyncio.sleep(1)
    await auth.RoleAdd(pb.AuthRoleAddRequest(name="writer"))
    for kind, key, end in ((Permission.READWRITE, b"a", b"b"), (Permission.WRITE, b"w", b"")):
        permission = Permission(permType=kind, key=key, range_end=end)
        await auth.RoleGrantPermission(pb.AuthRoleGrantPermissionRequest(name="writer", perm=permission))
    for name, role in (("root", "root"), ("ann", "writer")):
        await auth.UserAdd(pb.AuthUserAddRequest(name=name, password="secret"))
        await auth.UserGrantRole(pb.AuthUserGrantRoleRequest(user=name, role=role))
    for lease, key in ((1, b"a"), (2, b"z")):
        await leases.LeaseGrant(pb.LeaseGrantRequest(ID=lease, TTL=3600))
        await kv.Put(pb.PutRequest(key=key, lease=lease))
    await auth.AuthEnable(pb.AuthEnableRequest())
    assert await outcome(kv.Txn(pb.TxnRequest())) == "etcdserver: user name is empty"
    ann = [("token", (await auth.Authenticate(pb.AuthenticateRequest(name="ann", password="secret"))).token)]

    for method, request, expected in (
        (kv.Txn, nested(request_put=pb.PutRequest(key=b"a", lease=1, prev_kv=True)), "ok"),
        (kv.Txn, nested(request_put=pb.PutRequest(key=b"z")), DENIED),
        (kv.Txn, nested(request_put=pb.PutRequest(key=b"w", prev_kv=True)), DENIED),
        (kv.Txn, nested(request_put=pb.PutRequest(key=b"a", lease=2)), DENIED),
        (kv.Txn, nested(request_range=pb.RangeRequest(key=b"a", range_end=b"\0")), DENIED),
        (kv.Txn, nested(request_delete_range=pb.DeleteRangeRequest(key=b"w", prev_kv=True)), DENIED),
        (kv.Txn, nested(request_txn=pb.TxnRequest(compare=[pb.Compare(key=b"w")])), DENIED),
        (kv.Put, pb.PutRequest(key=b"w"), "ok"),
        (kv.Put, pb.PutRequest(key=b"w", prev_kv=True), DENIED),
        (kv.Compact, pb.CompactionRequest(revision=1), DENIED),
        (leases.LeaseTimeToLive, pb.LeaseTimeToLiveRequest(ID=2), "ok"),
        (leases.LeaseTimeToLive, pb.LeaseTimeToLiveRequest(ID=2, keys=True), DENIED),
        (leases.LeaseRevoke, pb.LeaseRevokeRequest(ID=2), DENIED),
        (LockStub(channel).Lock, LockRequest(name=b"z", lease=1), DENIED),
        (LockStub(channel).Lock, LockRequest(name=b"a", lease=2), DENIED),
        (LockStub(channel).Lock, LockRequest(name=b"a", lease=1), "ok"),
        (leases.LeaseRevoke, pb.LeaseRevokeRequest(ID=1), "ok"),
    ):
        assert await outcome(method(request, metadata=ann)) == expected, request
    renewals = leases.LeaseKeepAlive(iter([pb.LeaseKeepAliveRequest(ID=2)]), metadata=ann)
    assert await outcome(renewals.read()) == DENIED
    create = pb.WatchCreateRequest(key=b"a", range_end=b"\0")
    response = await WatchStub(channel).Watch(iter([pb.WatchRequest(create_request=create)]), metadata=ann).read()
    assert response.cancel_reason == f"rpc error: code = PermissionDenied desc = {DENIED}"


def test_requests_need_permissions_for_all_their_keys() -> None:
    async def scenario(world: World) -> None:
        settings = {"kv": {"users.kv_peers": ("kv-1:2380",), "users.required": False}}
        cluster = SimCluster(world, {"kv": 1}, ["client"], settings)
        cluster.boot_all()

        async def client(runtime: Runtime) -> None:
            async with cluster.channel(runtime, "kv-1") as channel:
                await check_permissions(channel)

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    run(1, scenario, options=SwarmOptions())


@pytest.mark.parametrize(
    ("key", "has_older_member", "expected"),
    [(b"a1", False, "ok"), (b"ax", False, DENIED), (b"b", False, DENIED), (b"0", False, DENIED), (b"b", True, "ok")],
)
def test_revocation_checks_a_key_that_is_attached_after_the_proposer_has_checked(
    monkeypatch: pytest.MonkeyPatch, key: bytes, has_older_member: bool, expected: str
) -> None:
    """An older member would revoke the lease without the check, so no member may check (etcd issue 11689)."""
    propose = RequestContext.propose

    async def attach_key_first(calls: RequestContext, tag: bytes, *arguments: Any, **options: Any) -> Any:
        if tag == commands.LEASE_GRANT and has_older_member:
            await propose(calls, commands.MEMBER_ATTRIBUTES, MemberAttributes(id=2, knows_changes=True), object)
        if tag == commands.LEASE_REVOKE:
            await propose(calls, commands.PUT, pb.PutRequest(key=key, lease=1), object)
        return await propose(calls, tag, *arguments, **options)

    def add_user(change: Change) -> str:
        change.add_user("ann")
        grants = Grant("kv", ("write",)).for_prefix(b"a"), Grant("kv", ("write",), deny=True).for_name(b"ax")
        change.update_user("ann", grants=grants)
        return change.add_token("ann")[1]

    async def scenario(world: World) -> None:
        cluster = SimCluster(world, {"kv": 1}, ["client"], {"kv": {"users.kv_peers": ("kv-1:2380",)}})
        cluster.boot_all()
        await asyncio.sleep(20)  # Simulated time, in which kv elects its leader.
        ann = [("token", (await cluster.services["kv-1"].process.users.change(add_user, actor="root"))[0])]

        async def client(runtime: Runtime) -> None:
            async with cluster.channel(runtime, "kv-1") as channel:
                leases = LeaseStub(channel)
                await leases.LeaseGrant(pb.LeaseGrantRequest(ID=1, TTL=3600), metadata=ann)
                assert await outcome(leases.LeaseRevoke(pb.LeaseRevokeRequest(ID=1), metadata=ann)) == expected
                left = await leases.LeaseTimeToLive(pb.LeaseTimeToLiveRequest(ID=1), metadata=ann)
                assert (left.TTL > 0) == (expected == DENIED)

        async with asyncio.timeout(300):
            await cluster.clients[0].boot(client)

    monkeypatch.setattr(RequestContext, "propose", attach_key_first)
    run(1, scenario, options=SwarmOptions())
