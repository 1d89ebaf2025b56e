"""etcdserverpb.Auth for a cluster without the user store. `auth/servicer.py` serves the other clusters.

The responses are exactly those of a new etcd, so clients that are configured with a user name continue. The only
difference is that users and roles cannot be created.
"""

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.kv import errors
from services.kv.api.request_context import RequestContext

AUTH_REVISION = 1
"""etcd's auth revision when users and roles have never changed."""


class AuthServicer:
    """Serves the Auth service of etcd."""

    authenticate = errors.AUTH_NOT_ENABLED
    auth_enable = errors.ROOT_NOT_FOUND
    user_get = user_delete = user_change_password = user_grant_role = user_revoke_role = errors.USER_NOT_FOUND
    role_get = role_delete = role_grant_permission = role_revoke_permission = errors.ROLE_NOT_FOUND

    def __init__(self, calls: RequestContext) -> None:
        self._calls = calls

    async def auth_status(self, request: pb.AuthStatusRequest) -> pb.AuthStatusResponse:
        return pb.AuthStatusResponse(header=self._header(), enabled=False, authRevision=AUTH_REVISION)

    async def auth_disable(self, request: pb.AuthDisableRequest) -> pb.AuthDisableResponse:
        return pb.AuthDisableResponse(header=self._header())

    async def user_list(self, request: pb.AuthUserListRequest) -> pb.AuthUserListResponse:
        return pb.AuthUserListResponse(header=self._header())

    async def role_list(self, request: pb.AuthRoleListRequest) -> pb.AuthRoleListResponse:
        return pb.AuthRoleListResponse(header=self._header())

    async def user_add(self, request: pb.AuthUserAddRequest) -> None:
        raise errors.RequestRejected(errors.AUTH_NOT_SUPPORTED if request.name else errors.USER_EMPTY)

    async def role_add(self, request: pb.AuthRoleAddRequest) -> None:
        raise errors.RequestRejected(errors.AUTH_NOT_SUPPORTED if request.name else errors.ROLE_EMPTY)

    def _header(self) -> pb.ResponseHeader:
        return self._calls.header(self._calls.machine.store.revision)
