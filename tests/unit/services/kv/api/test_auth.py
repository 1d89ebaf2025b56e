import pytest
from google.protobuf.message import Message
from grpc import StatusCode, aio

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import AuthStub
from tests.local_kv import LocalNode

NO_USER = "etcdserver: user name not found"
NO_ROLE = "etcdserver: role name not found"


async def test_authenticate_reports_auth_not_enabled(node: LocalNode) -> None:
    """The text must be exact: clients match it and then continue without a token."""
    with pytest.raises(aio.AioRpcError) as refused:
        await AuthStub(node.channel).Authenticate(pb.AuthenticateRequest(name="patroni", password="secret"))
    assert refused.value.code() is StatusCode.FAILED_PRECONDITION
    assert refused.value.details() == "etcdserver: authentication is not enabled"


@pytest.mark.parametrize(
    ("method", "request_", "code", "message"),
    [
        ("AuthEnable", pb.AuthEnableRequest(), StatusCode.FAILED_PRECONDITION, "etcdserver: root user does not exist"),
        ("UserAdd", pb.AuthUserAddRequest(), StatusCode.INVALID_ARGUMENT, "etcdserver: user name is empty"),
        ("RoleAdd", pb.AuthRoleAddRequest(), StatusCode.INVALID_ARGUMENT, "etcdserver: role name is empty"),
        ("UserGet", pb.AuthUserGetRequest(name="a"), StatusCode.FAILED_PRECONDITION, NO_USER),
        ("UserDelete", pb.AuthUserDeleteRequest(name="a"), StatusCode.FAILED_PRECONDITION, NO_USER),
        ("UserChangePassword", pb.AuthUserChangePasswordRequest(), StatusCode.FAILED_PRECONDITION, NO_USER),
        ("UserGrantRole", pb.AuthUserGrantRoleRequest(), StatusCode.FAILED_PRECONDITION, NO_USER),
        ("UserRevokeRole", pb.AuthUserRevokeRoleRequest(), StatusCode.FAILED_PRECONDITION, NO_USER),
        ("RoleGet", pb.AuthRoleGetRequest(role="a"), StatusCode.FAILED_PRECONDITION, NO_ROLE),
        ("RoleDelete", pb.AuthRoleDeleteRequest(role="a"), StatusCode.FAILED_PRECONDITION, NO_ROLE),
        ("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(), StatusCode.FAILED_PRECONDITION, NO_ROLE),
        ("RoleRevokePermission", pb.AuthRoleRevokePermissionRequest(), StatusCode.FAILED_PRECONDITION, NO_ROLE),
    ],
)
async def test_errors_match_fresh_etcd(
    node: LocalNode, method: str, request_: Message, code: StatusCode, message: str
) -> None:
    with pytest.raises(aio.AioRpcError) as refused:
        await getattr(AuthStub(node.channel), method)(request_)
    assert (refused.value.code(), refused.value.details()) == (code, message)


async def test_creating_a_user_or_role_names_the_command_to_run(node: LocalNode) -> None:
    auth = AuthStub(node.channel)
    for call in (
        auth.UserAdd(pb.AuthUserAddRequest(name="root", password="x")),
        auth.RoleAdd(pb.AuthRoleAddRequest(name="root")),
    ):
        with pytest.raises(aio.AioRpcError, match="run `orrery down` and `orrery up --users`") as refused:
            await call
        assert refused.value.code() is StatusCode.UNIMPLEMENTED
    status = await auth.AuthStatus(pb.AuthStatusRequest())
    assert (status.enabled, status.authRevision, status.header.revision) == (False, 1, 1)
    assert (await auth.UserList(pb.AuthUserListRequest())).users == []
    assert (await auth.RoleList(pb.AuthRoleListRequest())).roles == []
    assert (await auth.AuthDisable(pb.AuthDisableRequest())).header.revision == 1
