"""CreateAcls, DescribeAcls and DeleteAcls as a view of the user store.

Each ACL is one grant of the principal's ACL role (see `cluster.users.directory.acl_role_name`). These requests neither
list nor change other roles.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple, TypeVar

from cluster.clients.kv import KvError
from cluster.users.changes import Change, ChangeRejected
from cluster.users.directory import acl_role_name
from cluster.users.process_users import ProcessUsers
from cluster.users.records import ALL, Grant, Role
from services.broker.api.pacing import RequestPacer
from services.broker.api.route import RequestContext
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.security.operations import CLUSTER, GROUP, TOPIC, TRANSACTIONAL_ID, Operation
from services.broker.security.session import session_of
from services.broker.wire.messages.connection import (
    CreateAclsRequest,
    CreateAclsResponse,
    DeleteAclsRequest,
    DeleteAclsResponse,
    DescribeAclsRequest,
    DescribeAclsResponse,
)

SERVICE = "broker"
ENTRIES_MAX = 1000
"""Maximum ACLs or filters per request."""
COMPARISONS_MAX = 1_000_000
"""Maximum product of the filters in a DeleteAcls request and the stored ACLs."""
MATCHED_CHARACTERS_MAX = 64 << 20
"""Maximum length of all names in a DeleteAcls response, which lists an ACL once for each filter that matches it."""
CLUSTER_NAME = "kafka-cluster"
ANY = 1
MATCH = 2
LITERAL = 3
PREFIXED = 4
"""The pattern types. ANY is also the wildcard of a filter's other fields."""
DENY = 2
ALLOW = 3

_USERS_PER_PACER_ENTRY = 50
_GRANTS_PER_PACER_ENTRY = 4
"""The numbers of visited users and grants that the pacer counts as one request entry."""
_KINDS = {2: TOPIC, 3: GROUP, 4: CLUSTER, 5: TRANSACTIONAL_ID}
_ALL_OPERATIONS = 2
_ACTIONS = {_ALL_OPERATIONS: ALL, **{operation.value: operation.name.lower() for operation in Operation}}
_KIND_CODES = {kind: code for code, kind in _KINDS.items()}
_ACTION_CODES: dict[tuple[str, ...], int] = {(action,): code for code, action in _ACTIONS.items()}

T = TypeVar("T")


class Acl(NamedTuple):
    """An ACL binding, with its fields in the protocol's order."""

    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int


def _to_grant(acl: CreateAclsRequest.Creation) -> tuple[str, Grant]:
    """Returns the role and the grant that store an ACL. Raises KafkaApiError."""
    kind = _KINDS.get(acl.resource_type)
    action = _ACTIONS.get(acl.operation)
    name = acl.resource_name
    principal_type, _, user = acl.principal.partition(":")
    is_literal = acl.resource_pattern_type == LITERAL
    is_prefixed = acl.resource_pattern_type == PREFIXED
    if kind is None or action is None or acl.permission_type not in (ALLOW, DENY):
        reason = "The resource type, operation or permission type is not supported."
    elif not name or "\0" in name or not (is_literal or is_prefixed):
        reason = "The resource must be a literal name or a prefix, and must not be empty."
    elif kind == CLUSTER and not (is_literal and name == CLUSTER_NAME):
        reason = f"The name of the cluster resource is {CLUSTER_NAME}."
    elif principal_type != "User" or not user:
        reason = "The principal must have the form User:NAME."
    elif acl.host != ALL:
        reason = "ACLs for single hosts are not supported; use the host *."
    else:
        grant = Grant(SERVICE, (action,), deny=acl.permission_type == DENY, kind=kind)
        if not is_literal:
            grant = grant.for_prefix(name.encode())
        elif kind != CLUSTER and name != ALL:
            grant = grant.for_name(name.encode())
        return acl_role_name(SERVICE, user), grant
    raise KafkaApiError(ErrorCode.INVALID_REQUEST, reason)


async def _stored_acls(roles: Mapping[str, Role], pacer: RequestPacer) -> list[tuple[Acl, str, Grant]]:
    """Returns each ACL with its role's name and its grant. It skips grants that no ACL can express."""
    stored = []
    async for role in pacer.each(roles.values()):
        _, _, user = role.name.partition(".")
        user = user or ALL
        if role.scope != SERVICE or role.name != acl_role_name(SERVICE, user):
            continue
        async for grant in pacer.each(role.grants):
            name = grant.start.decode(errors="replace")
            pattern = LITERAL
            if not grant.start and not grant.end:
                name = CLUSTER_NAME if grant.kind == CLUSTER else ALL
            elif grant == grant.for_prefix(grant.start):
                pattern = PREFIXED
            elif grant != grant.for_name(grant.start):
                continue
            if grant.kind in _KIND_CODES and grant.actions in _ACTION_CODES:
                kind = _KIND_CODES[grant.kind]
                operation = _ACTION_CODES[grant.actions]
                permission = DENY if grant.deny else ALLOW
                acl = Acl(kind, name, pattern, f"User:{user}", ALL, operation, permission)
                stored.append((acl, role.name, grant))
    return stored


def _matches(acl_filter: DescribeAclsRequest, acl: Acl) -> bool:
    name = acl_filter.resource_name_filter
    pattern_type = acl_filter.pattern_type_filter
    if pattern_type != MATCH or name is None:
        matches_name = name in (None, acl.resource_name) and pattern_type in (ANY, MATCH, acl.pattern_type)
    elif acl.pattern_type == PREFIXED:  # MATCH selects all ACLs that apply to the named resource.
        matches_name = name.startswith(acl.resource_name)
    else:
        matches_name = acl.resource_name in (name, ALL)
    return (
        matches_name
        and acl_filter.resource_type_filter in (ANY, acl.resource_type)
        and acl_filter.principal_filter in (None, acl.principal)
        and acl_filter.host_filter in (None, acl.host)
        and acl_filter.operation in (ANY, acl.operation)
        and acl_filter.permission_type in (ANY, acl.permission_type)
    )


class StoredAclApi:
    """Handles ACL requests in a cluster with users."""

    def __init__(self, users: ProcessUsers) -> None:
        self._users = users
        self._changing = asyncio.Lock()

    async def describe(self, request: DescribeAclsRequest, call: RequestContext) -> DescribeAclsResponse:
        directory = self._users.access.directory
        if directory is None:
            return DescribeAclsResponse(error_code=ErrorCode.REQUEST_TIMED_OUT, error_message="The ACLs are loading.")
        resources: dict[tuple[int, str, int], DescribeAclsResponse.Resource] = {}
        stored = await _stored_acls(directory.roles, call.pacer)
        async for acl, _, _ in call.pacer.each(stored):
            if _matches(request, acl):
                pattern = (acl.resource_type, acl.resource_name, acl.pattern_type)
                resource = resources.setdefault(pattern, DescribeAclsResponse.Resource(*pattern))
                resource.acls.append(resource.Acl(acl.principal, acl.host, acl.operation, acl.permission_type))
        return DescribeAclsResponse(resources=list(resources.values()))

    async def create(self, request: CreateAclsRequest, call: RequestContext) -> CreateAclsResponse:
        async def add_grants(change: Change) -> list[CreateAclsResponse.Result]:
            return [await _add_grant(change, creation, call.pacer) for creation in request.creations]

        try:
            results = await self._change(add_grants, len(request.creations), call)
        except KafkaApiError as error:
            results = [CreateAclsResponse.Result(error.code, str(error))] * len(request.creations)
        return CreateAclsResponse(results=results)

    async def delete(self, request: DeleteAclsRequest, call: RequestContext) -> DeleteAclsResponse:
        result = DeleteAclsResponse.FilterResult

        async def remove_grants(change: Change) -> list[DeleteAclsResponse.FilterResult]:
            stored = await _stored_acls(change.roles, call.pacer)
            results = []
            if len(stored) * len(request.filters) > COMPARISONS_MAX:
                raise ChangeRejected("limit", "the request has too many filters for the number of ACLs")
            removed: dict[str, set[Grant]] = {}
            entries = [result.MatchingAcl(0, None, *acl) async for acl, _, _ in call.pacer.each(stored)]
            characters = 0
            for acl_filter in request.filters:
                filter_result = result()
                results.append(filter_result)
                async for (acl, role, grant), entry in call.pacer.each(zip(stored, entries, strict=True)):
                    if _matches(acl_filter, acl):
                        characters += len(acl.resource_name) + len(acl.principal)
                        if characters > MATCHED_CHARACTERS_MAX:
                            raise ChangeRejected("limit", "the filters match too many ACLs; send fewer filters")
                        filter_result.matching_acls.append(entry)
                        removed.setdefault(role, set()).add(grant)
            for role, grants in removed.items():
                await _remove_grants(change, role, grants, call.pacer)
            return results

        try:
            results = await self._change(remove_grants, len(request.filters), call)
        except KafkaApiError as error:
            results = [result(error.code, str(error))] * len(request.filters)
        return DeleteAclsResponse(filter_results=results)

    async def _change(self, edit: Callable[[Change], Awaitable[T]], entries: int, call: RequestContext) -> T:
        """Commits a change to the user store. Raises KafkaApiError."""
        if entries > ENTRIES_MAX:
            raise KafkaApiError(ErrorCode.INVALID_REQUEST, f"A request can have at most {ENTRIES_MAX} entries.")
        try:
            async with self._changing:
                outcome: tuple[T, list[str]] = await self._users.change(edit, actor=session_of(call).principal.name)
            result, _ = outcome
            return result
        except ChangeRejected as error:
            raise KafkaApiError(ErrorCode.INVALID_REQUEST, str(error)) from error
        except KvError as error:
            raise KafkaApiError(ErrorCode.REQUEST_TIMED_OUT, "kv, which stores the ACLs, is unavailable.") from error


async def _remove_grants(change: Change, role: str, grants: set[Grant], pacer: RequestPacer) -> None:
    """Removes grants from a role, and removes the role if it has no others."""
    # The removal of a role visits every user.
    await pacer.count(len(change.roles[role].grants) + len(change.users) // _USERS_PER_PACER_ENTRY)
    remaining = tuple(grant for grant in change.roles[role].grants if grant not in grants)
    if remaining:
        change.update_role(role, grants=remaining)
    else:
        change.remove_role(role)


async def _add_grant(change: Change, acl: CreateAclsRequest.Creation, pacer: RequestPacer) -> CreateAclsResponse.Result:
    try:
        name, grant = _to_grant(acl)
        role = change.role(name) if name in change.roles else change.add_role(name)
        await pacer.count(1 + len(role.grants) // _GRANTS_PER_PACER_ENTRY)
        if grant not in role.grants:
            change.update_role(name, grants=(*role.grants, grant))
    except (KafkaApiError, ChangeRejected) as error:
        return CreateAclsResponse.Result(ErrorCode.INVALID_REQUEST, str(error))
    return CreateAclsResponse.Result()
