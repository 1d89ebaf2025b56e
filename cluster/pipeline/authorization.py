"""The interceptors of a cluster with users. An operation without a declared permission needs the cluster key."""

from cluster.pipeline.core import ClientRequest, Interceptor, Pipeline
from cluster.pipeline.names import describe_resource
from cluster.pipeline.permissions import Permission, Resource
from cluster.users.access import ANONYMOUS, AccessControl, Principal
from cluster.users.audit import DENIED
from cluster.users.authenticator import Authenticator
from cluster.users.records import ALL


def permits(principal: Principal, permission: Permission | None, subject: object) -> bool:
    """Returns whether a client has a permission for a request message or for path parameters."""
    access = principal.access
    policy = principal.policy
    if permission is None:
        return not access.is_required or (principal.holds_cluster_key and policy is not None)
    if policy is None:
        return False
    if not permission.actions:
        if principal is not access.anonymous or not access.is_required:
            return True
        return permission.is_partial and bool(policy.granted_actions)
    if permission.is_partial:
        return not policy.granted_actions.isdisjoint((ALL, *permission.actions))
    resource = _checked_resource(permission, subject)
    for action in permission.actions:  # noqa: SIM110 - faster than a generator
        if not policy.allows(action, resource, permission.kind):
            return False
    return True


def _checked_resource(permission: Permission, subject: object) -> Resource:
    resource = permission.resource(subject) if permission.resource is not None else None
    assert not isinstance(resource, list), "a permission with several resources must be checked by the servicer"
    return resource


class Authorization(Interceptor):
    """Checks the declared permission of each operation. A request without a principal has all permissions."""

    def on_admission(self, request: ClientRequest, subject: object) -> None:
        principal = request.principal
        permission = request.operation.permission
        if principal is None or request.operation.is_public or permits(principal, permission, subject):
            return
        if permission is None:
            raise request.deny(f"{request.operation.span_name} needs the cluster key")
        if not permission.actions or permission.is_partial:
            raise request.deny(f"{request.operation.span_name} needs {'a grant' if permission.actions else 'a login'}")
        resource = _checked_resource(permission, subject)
        action = next((each for each in permission.actions if not request.allows(each, resource, permission.kind)), "")
        target = describe_resource(resource, permission.kind)
        raise request.deny(f"{request.operation.span_name} needs {action} on {target}", action, resource)


class Audit(Interceptor):
    """Writes each denial to the audit log."""

    def __init__(self, access: AccessControl) -> None:
        self._log = access.audit

    def on_denial(self, request: ClientRequest, detail: str) -> None:
        operation = request.operation
        user = request.user or ANONYMOUS
        self._log.record(DENIED, user, request.connection, detail, operation.protocol.name, operation.name)


def enforce_permissions(pipeline: Pipeline, authenticator: Authenticator) -> None:
    """Makes a new pipeline authenticate, authorize and audit its requests. Call it before any API is created."""
    assert not pipeline.protocols, "an existing API would not authenticate its clients"
    pipeline.authenticator = authenticator
    pipeline.install(Authorization())
    pipeline.install(Audit(authenticator.access))
