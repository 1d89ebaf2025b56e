"""etcdserverpb.Auth in a cluster with users. It shows all users of kv, and changes only those that it created."""

import asyncio
import logging
from collections.abc import Callable
from operator import attrgetter
from typing import Any

from grpc import StatusCode

from cluster.clients.kv import KvError
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pipeline.grpc_request import authorize_call, caller_of_call
from cluster.users.access import LoginFailed
from cluster.users.changes import Change, ChangeRejected
from cluster.users.directory import Directory
from cluster.users.logins import LoginThrottled
from cluster.users.passwords import BCRYPT, CREDENTIAL_BYTES_MAX, make_bcrypt_verifier, make_verifiers
from cluster.users.process_users import ProcessUsers
from cluster.users.records import BUILT_IN_ROLES, Grant, Role, Verifier
from net.rpc.servicers import Behavior
from runtime import Randomness
from runtime.tasks import wait_for_event
from services.kv import errors
from services.kv.api.request_context import RequestContext, abort_with_error
from services.kv.auth.keys import denial_of
from services.kv.auth.roles import (
    NO_PASSWORD,
    ROOT,
    SERVICE,
    assigned_role_name,
    etcd_role_name,
    etcd_roles_of,
    stored_role_name,
    to_grant,
    to_permissions,
)
from services.kv.errors import EtcdError, RequestRejected
from services.kv.permissions import key_interval

TOKEN_TTL_S = 24 * 3600
"""The lifetime of a token. It is long because, unlike etcd's simple tokens, a token is not extended when it is used."""
LOCK_SERVICE = "lock"
"""The service that writes to kv for its clients, and that therefore requires authentication together with kv."""

_log = logging.getLogger(__name__)


class UserStoreAuthServicer:
    """Serves the Auth service of etcd. Its methods take the call's context, so register them with `adapt`."""

    def __init__(self, calls: RequestContext, users: ProcessUsers, random: Randomness) -> None:
        self._calls = calls
        self._users = users
        self._access = users.access
        self._random = random

    def adapt(self, method: Any) -> Behavior:
        """Wraps a method of this class so that it fails with etcd's errors."""

        async def handle(request: object, context: Any) -> object:
            try:
                self._calls.check_leader(context)
                response = await method(request, context)
            except RequestRejected as rejected:
                await abort_with_error(context, rejected.refusal)
            except ChangeRejected as rejected:
                is_denied = rejected.reason == "out of scope"
                code = StatusCode.PERMISSION_DENIED if is_denied else StatusCode.INVALID_ARGUMENT
                await abort_with_error(context, EtcdError(code, f"orrery: {rejected}"))
            except KvError:
                await abort_with_error(context, errors.TIMED_OUT)
            self._calls.fill_header(response.header)
            return response

        return handle

    async def authenticate(self, request: pb.AuthenticateRequest, context: Any) -> pb.AuthenticateResponse:
        _require(self._access.is_required, errors.AUTH_NOT_ENABLED)
        try:
            principal = await self._users.logins.login(request.name, request.password.encode(), context.peer())
        except LoginThrottled:
            raise RequestRejected(errors.TOO_MANY_REQUESTS) from None
        except LoginFailed as error:
            # Without a copy of the users, the password may be correct, so the client should retry.
            if self._access.directory is None:
                raise RequestRejected(errors.NO_LEADER) from None
            caller_of_call(context).denial = str(error)  # The audit log already has the failed login.
            raise RequestRejected(errors.AUTH_FAILED) from None
        return pb.AuthenticateResponse(token=self._access.sign_token(principal, TOKEN_TTL_S))

    async def auth_status(self, request: pb.AuthStatusRequest, context: Any) -> pb.AuthStatusResponse:
        directory = await self._users.store.load()
        return pb.AuthStatusResponse(enabled=self._is_enabled(directory), authRevision=directory.version + 1)

    async def auth_enable(self, request: pb.AuthEnableRequest, context: Any) -> pb.AuthEnableResponse:
        def edit(change: Change) -> None:
            if not self._is_enabled(change.directory):
                _require(ROOT in _user_names(change.directory), errors.ROOT_NOT_FOUND)
                _require(ROOT in change.users[ROOT].roles, errors.ROOT_ROLE_MISSING)
                change.require(SERVICE, is_required=True)
                change.require(LOCK_SERVICE, is_required=True)

        await self._commit(edit, context, also=LOCK_SERVICE)
        return pb.AuthEnableResponse()

    async def auth_disable(self, request: pb.AuthDisableRequest, context: Any) -> pb.AuthDisableResponse:
        def edit(change: Change) -> None:
            if self._is_enabled(change.directory):
                change.require(SERVICE, is_required=False)
                change.require(LOCK_SERVICE, is_required=False)

        await self._commit(edit, context, also=LOCK_SERVICE)
        return pb.AuthDisableResponse()

    # ---- users

    async def user_add(self, request: pb.AuthUserAddRequest, context: Any) -> pb.AuthUserAddResponse:
        _require(bool(request.name), errors.USER_EMPTY)
        has_password = not request.options.no_password
        verifiers = await self._hash_password(request) if has_password else {}

        def edit(change: Change) -> None:
            _require(request.name not in change.users, errors.USER_EXISTS)
            change.add_user(request.name)
            change.update_user(request.name, verifiers=verifiers, attributes={} if has_password else {NO_PASSWORD: ""})

        await self._commit(edit, context)
        return pb.AuthUserAddResponse()

    async def user_get(self, request: pb.AuthUserGetRequest, context: Any) -> pb.AuthUserGetResponse:
        self._require_admin(context, unless=request.name == context.principal.name)
        directory = await self._users.store.load()
        _require(request.name in _user_names(directory), errors.USER_NOT_FOUND)
        return pb.AuthUserGetResponse(roles=etcd_roles_of(directory.users[request.name]))

    async def user_list(self, request: pb.AuthUserListRequest, context: Any) -> pb.AuthUserListResponse:
        directory = await self._users.store.load()
        return pb.AuthUserListResponse(users=sorted(_user_names(directory)))

    async def user_delete(self, request: pb.AuthUserDeleteRequest, context: Any) -> pb.AuthUserDeleteResponse:
        def edit(change: Change) -> None:
            self._protect_root(change, request.name)
            _require(request.name in _user_names(change.directory), errors.USER_NOT_FOUND)
            change.remove_user(request.name)

        await self._commit(edit, context)
        return pb.AuthUserDeleteResponse()

    async def user_change_password(
        self, request: pb.AuthUserChangePasswordRequest, context: Any
    ) -> pb.AuthUserChangePasswordResponse:
        verifiers = await self._hash_password(request)

        def edit(change: Change) -> None:
            _require(request.name in _user_names(change.directory), errors.USER_NOT_FOUND)
            if NO_PASSWORD not in change.user(request.name).attributes:
                change.update_user(request.name, verifiers=verifiers)

        await self._commit(edit, context)
        return pb.AuthUserChangePasswordResponse()

    async def user_grant_role(self, request: pb.AuthUserGrantRoleRequest, context: Any) -> pb.AuthUserGrantRoleResponse:
        role = assigned_role_name(request.role)

        def edit(change: Change) -> None:
            _require(request.user in _user_names(change.directory), errors.USER_NOT_FOUND)
            _require(role == ROOT or role in _role_names(change.directory), errors.ROLE_NOT_FOUND)
            roles = change.user(request.user).roles
            if role not in roles:
                change.update_user(request.user, roles=(*roles, role))

        await self._commit(edit, context)
        return pb.AuthUserGrantRoleResponse()

    async def user_revoke_role(
        self, request: pb.AuthUserRevokeRoleRequest, context: Any
    ) -> pb.AuthUserRevokeRoleResponse:
        def edit(change: Change) -> None:
            self._protect_root(change, request.name, request.role)
            _require(request.name in _user_names(change.directory), errors.USER_NOT_FOUND)
            roles = change.user(request.name).roles
            remaining = tuple(role for role in roles if etcd_role_name(role) != request.role)
            _require(remaining != roles, errors.ROLE_NOT_GRANTED)
            change.update_user(request.name, roles=remaining)

        await self._commit(edit, context)
        return pb.AuthUserRevokeRoleResponse()

    # ---- roles

    async def role_add(self, request: pb.AuthRoleAddRequest, context: Any) -> pb.AuthRoleAddResponse:
        _require(bool(request.name), errors.ROLE_EMPTY)

        def edit(change: Change) -> None:
            _require(stored_role_name(request.name) not in change.roles, errors.ROLE_EXISTS)
            change.add_role(stored_role_name(request.name))

        await self._commit(edit, context)
        return pb.AuthRoleAddResponse()

    async def role_get(self, request: pb.AuthRoleGetRequest, context: Any) -> pb.AuthRoleGetResponse:
        caller = self._access.find_user(context.principal.name)
        caller_has_role = caller is not None and assigned_role_name(request.role) in caller.roles
        self._require_admin(context, unless=caller_has_role)
        directory = await self._users.store.load()
        role = directory.roles[_existing_role(directory, request.role)]
        if request.role == ROOT:
            role = BUILT_IN_ROLES[ROOT]
        return pb.AuthRoleGetResponse(perm=to_permissions(role))

    async def role_list(self, request: pb.AuthRoleListRequest, context: Any) -> pb.AuthRoleListResponse:
        directory = await self._users.store.load()
        names = {etcd_role_name(name) for name in _role_names(directory)}
        return pb.AuthRoleListResponse(roles=sorted(names))

    async def role_delete(self, request: pb.AuthRoleDeleteRequest, context: Any) -> pb.AuthRoleDeleteResponse:
        def edit(change: Change) -> None:
            self._protect_root(change, request.role)
            change.remove_role(_existing_role(change.directory, request.role))
            if request.role == ROOT:
                for user in list(change.users.values()):
                    if user.scope == SERVICE and ROOT in user.roles:
                        change.update_user(user.name, roles=tuple(role for role in user.roles if role != ROOT))

        await self._commit(edit, context)
        return pb.AuthRoleDeleteResponse()

    async def role_grant_permission(
        self, request: pb.AuthRoleGrantPermissionRequest, context: Any
    ) -> pb.AuthRoleGrantPermissionResponse:
        _require(request.HasField("perm"), errors.PERMISSION_NOT_GIVEN)
        _require(bool(request.perm.key), errors.INVALID_AUTH_MANAGEMENT)
        try:
            grant = to_grant(request.perm)
        except ValueError:
            raise RequestRejected(errors.INVALID_AUTH_MANAGEMENT) from None

        def edit(change: Change) -> None:
            role = change.role(_existing_role(change.directory, request.name))
            grants = [*_grants_without(role, (grant.start, grant.end)), grant]
            grants.sort(key=attrgetter("start"))
            change.update_role(role.name, grants=tuple(grants))

        await self._commit(edit, context)
        return pb.AuthRoleGrantPermissionResponse()

    async def role_revoke_permission(
        self, request: pb.AuthRoleRevokePermissionRequest, context: Any
    ) -> pb.AuthRoleRevokePermissionResponse:
        interval = key_interval(request.key, request.range_end)

        def edit(change: Change) -> None:
            role = change.role(_existing_role(change.directory, request.role))
            remaining = _grants_without(role, interval)
            _require(remaining != role.grants, errors.PERMISSION_NOT_GRANTED)
            change.update_role(role.name, grants=remaining)

        await self._commit(edit, context)
        return pb.AuthRoleRevokePermissionResponse()

    # ---- internals

    def _is_enabled(self, directory: Directory) -> bool:
        return directory.requirements.get(SERVICE, self._access.is_required)

    def _protect_root(self, change: Change, *names: str) -> None:
        """Rejects a change that names only root (the user, the role or both) while authentication is enabled."""
        if set(names) == {ROOT} and self._is_enabled(change.directory):
            raise RequestRejected(errors.INVALID_AUTH_MANAGEMENT)

    def _require_admin(self, context: Any, *, unless: bool = False) -> None:
        _require(unless or authorize_call(context, "admin"), denial_of(context.principal))

    async def _commit(self, edit: Callable[[Change], None], context: Any, *, also: str = "") -> None:
        _, unconfirmed = await self._users.change(edit, actor=context.principal.name, also=also)
        if unconfirmed:
            _log.warning("some nodes have not confirmed a change to users", extra={"nodes": ", ".join(unconfirmed)})
            await self._wait_for_local_copy()

    async def _wait_for_local_copy(self) -> None:
        """Waits until this member enforces the current users, so that a client's next request sees its change."""
        version = (await self._users.store.load()).version
        changed = asyncio.Event()
        unsubscribe = self._access.subscribe(changed.set)
        try:
            while self._access.directory is None or self._access.directory.version < version:
                changed.clear()
                has_changed = await wait_for_event(changed, self._calls.limits.request_timeout_s)
                _require(has_changed, errors.TIMED_OUT)
        finally:
            unsubscribe()

    async def _hash_password(
        self, request: pb.AuthUserAddRequest | pb.AuthUserChangePasswordRequest
    ) -> dict[str, Verifier]:
        """Returns the verifiers of a new password, including the bcrypt hash that snapshots for etcd need."""
        password = request.password.encode()
        random = self._random
        _require(not request.hashedPassword, errors.NOT_SUPPORTED)
        _require(len(password) <= CREDENTIAL_BYTES_MAX, errors.REQUEST_TOO_LARGE)
        if not password:
            return {}
        return await asyncio.get_running_loop().run_in_executor(
            None, lambda: make_verifiers(password, random) | {BCRYPT: make_bcrypt_verifier(password, random)}
        )


def _require(condition: bool, error: EtcdError) -> None:
    if not condition:
        raise RequestRejected(error)


def _grants_without(role: Role, interval: tuple[bytes, bytes]) -> tuple[Grant, ...]:
    """Returns a role's grants except those that allow exactly `interval`. Denials are always retained."""
    return tuple(grant for grant in role.grants if grant.deny or (grant.start, grant.end) != interval)


def _user_names(directory: Directory) -> set[str]:
    return {name for name, user in directory.users.items() if user.scope in ("", SERVICE)}


def _role_names(directory: Directory) -> set[str]:
    return {name for name, role in directory.roles.items() if role.scope in ("", SERVICE)} - BUILT_IN_ROLES.keys()


def _existing_role(directory: Directory, name: str) -> str:
    _require(stored_role_name(name) in _role_names(directory), errors.ROLE_NOT_FOUND)
    return stored_role_name(name)
