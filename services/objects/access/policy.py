"""Bucket policies: statements that allow or deny actions on resources to principals under conditions.

https://docs.aws.amazon.com/AmazonS3/latest/userguide/bucket-policies.html
"""

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_network
from typing import Literal, TypeAlias

import msgspec

from cluster.aws.sts import ACCOUNT_ID
from services.objects.access.conditions import ComparisonCondition, NullCondition, parse_condition, substitute_variables
from services.objects.access.identity import principal_names
from services.objects.access.patterns import compile_wildcard
from services.objects.access.request import ANONYMOUS_ACCOUNT, AccessRequest
from services.objects.errors import ErrorCode, S3Error
from structures.memoize import memoize

POLICY_BYTES_MAX = 20 * 1024
_ARN_FIELDS = 6
"""The number of fields in `arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE`."""

_Texts: TypeAlias = str | list[str]
_Values: TypeAlias = str | bool | int | float | list[str | bool | int | float]


class _StatementDocument(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    effect: Literal["Allow", "Deny"]
    sid: str = ""
    principal: str | dict[str, _Texts] | None = None
    not_principal: str | dict[str, _Texts] | None = None
    action: _Texts | None = None
    not_action: _Texts | None = None
    resource: _Texts | None = None
    not_resource: _Texts | None = None
    condition: dict[str, dict[str, _Values]] = {}


class _PolicyDocument(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    statement: _StatementDocument | list[_StatementDocument]
    version: Literal["2012-10-17", "2008-10-17"] = "2008-10-17"
    id: str = ""


class PolicyVerdict(Enum):
    """The result of evaluating a policy for a request."""

    ALLOWED = 1
    DENIED = 2
    """An explicit deny, which overrides any allow."""
    SILENT = 3
    """No statement applies."""


@dataclass(frozen=True, slots=True)
class _Principals:
    """The principals of a statement."""

    everybody: bool
    names: tuple[tuple[str, str], ...]
    """The account, which may be empty, and the ID or the ARN's resource part of each principal."""
    services: tuple[str, ...] = ()
    identity_providers: tuple[str, ...] = ()

    def matches(self, request: AccessRequest, *, is_denied: bool) -> bool:
        """Returns whether the sender is listed. `is_denied` is true for the `Principal` of a Deny.

        As in IAM, a denial for the account applies to all its users, but an allowance gives them nothing. A denial also
        ignores the account in an ARN, so that a policy with the wrong account ID still denies the user that it names.
        """
        if self.everybody:
            return True
        user = request.user
        if user is None:
            return False
        sender_names = principal_names(user, request.session)
        if is_denied:
            if request.session is not None:  # A user can always assume its own roles.
                sender_names |= {request.session.user, f"user/{request.session.user}"}
            return any(name in sender_names or name in (ACCOUNT_ID, user.name) for _, name in self.names)
        return any(name in sender_names and account in ("", ACCOUNT_ID, user.id) for account, name in self.names)


@dataclass(frozen=True, slots=True)
class Statement:
    """A policy statement. The `excludes_*` flags represent `NotPrincipal`, `NotAction` and `NotResource`."""

    allows: bool
    principals: _Principals
    excludes_principals: bool
    action_patterns: tuple[str, ...]
    actions: tuple[Callable[[str], object], ...]
    excludes_actions: bool
    resources: tuple[str, ...]
    """The statement's resource ARN patterns, without the prefix `arn:aws:s3:::`."""
    excludes_resources: bool
    conditions: tuple[NullCondition | ComparisonCondition, ...]

    def applies_to(self, request: AccessRequest) -> bool:
        is_denied = not self.allows and not self.excludes_principals
        return (
            any(matches(request.action) for matches in self.actions) != self.excludes_actions
            and self.principals.matches(request, is_denied=is_denied) != self.excludes_principals
            and self._matches_resource(request) != self.excludes_resources
            and all(condition.evaluate(request) for condition in self.conditions)
        )

    def _matches_resource(self, request: AccessRequest) -> bool:
        resource = request.resource
        patterns = (substitute_variables(pattern, request, resource) for pattern in self.resources)
        return any(compile_wildcard(pattern)(resource) for pattern in patterns if pattern is not None)

    @property
    def is_public(self) -> bool:
        """Whether the statement allows all principals without a restricting condition."""
        return self.allows and self.principals.everybody and not any(map(_restricts_principals, self.conditions))


@dataclass(frozen=True, slots=True)
class Policy:
    """The policy of a bucket."""

    statements: tuple[Statement, ...]

    @property
    def is_public(self) -> bool:
        return any(statement.is_public for statement in self.statements)

    def evaluate(self, request: AccessRequest) -> PolicyVerdict:
        """Evaluates a proxied request with the proxy's connection and with its client's. The stricter result wins.

        Any client can send a proxy's headers, so they must only be able to restrict a request.
        """
        verdict = self._evaluate(request)
        if verdict is PolicyVerdict.DENIED:
            return verdict
        client_request = request.before_proxy()
        if client_request is None:
            return verdict
        client_verdict = self._evaluate(client_request)
        return verdict if client_verdict is PolicyVerdict.ALLOWED else client_verdict

    def _evaluate(self, request: AccessRequest) -> PolicyVerdict:
        verdict = PolicyVerdict.SILENT
        for statement in self.statements:
            if statement.allows and verdict is PolicyVerdict.ALLOWED:
                continue  # After one allow, only deny statements can change the result.
            if statement.applies_to(request):
                if not statement.allows:
                    return PolicyVerdict.DENIED
                verdict = PolicyVerdict.ALLOWED
        return verdict


_RESTRICTING_KEYS = frozenset(
    {
        "aws:calledvia",
        "aws:principalaccount",
        "aws:principalarn",
        "aws:principalorgid",
        "aws:principalorgpaths",
        "aws:sourceaccount",
        "aws:sourcearn",
        "aws:sourceorgid",
        "aws:sourceowner",
        "aws:sourcevpc",
        "aws:sourcevpce",
        "aws:userid",
        "aws:username",
        "s3:dataaccesspointaccount",
        "s3:dataaccesspointarn",
    }
)


def _restricts_principals(condition: NullCondition | ComparisonCondition) -> bool:
    """Returns whether a condition restricts a statement to fixed identities or addresses, so that it is not public."""
    if isinstance(condition, NullCondition) or condition.is_negated or condition.is_optional:
        return False
    if condition.quantifier == "ForAllValues":  # It holds for every request without the key.
        return False
    key = condition.key.lower()
    if key == "aws:sourceip":
        return all(map(_is_narrow_network, condition.values))
    if key == "aws:principalaccount" and ANONYMOUS_ACCOUNT in map(str.lower, condition.values):
        return False
    if key not in _RESTRICTING_KEYS:
        return False
    has_patterns = any("*" in value or "?" in value or "${" in value for value in condition.values)
    return not has_patterns


def _is_narrow_network(value: str) -> bool:
    """Returns whether `value` is a network no wider than /8 (/32 in IPv6). S3 treats wider networks, variables and
    other text as public.
    """
    try:
        network = ip_network(value, strict=False)
    except ValueError:
        return False
    return network.prefixlen >= (8 if network.version == 4 else 32)


@memoize(1024)
def parse_policy(document: bytes, bucket: str | None) -> Policy:
    """Parses a bucket policy, or an IAM user policy if `bucket` is None. Raises S3Error (MalformedPolicy) if it is
    invalid, too large or refers to other buckets.
    """
    if len(document) > POLICY_BYTES_MAX:
        raise _malformed_policy_error("Policies must be at most 20480 bytes long")
    try:
        parsed = msgspec.json.decode(document, type=_PolicyDocument)
    except (ValueError, RecursionError) as error:
        raise _malformed_policy_error("This policy contains invalid Json") from error
    statements = parsed.statement if isinstance(parsed.statement, list) else [parsed.statement]
    if not statements:
        raise _malformed_policy_error("Could not parse the policy: Statement is empty!")
    return Policy(tuple(_parse_statement(statement, bucket) for statement in statements))


def has_no_statements(document: bytes) -> bool:
    """Returns whether a document is a well-formed policy with an empty list of statements."""
    try:
        return msgspec.json.decode(document, type=_PolicyDocument).statement == []
    except (ValueError, RecursionError):
        return False


def _malformed_policy_error(message: str) -> S3Error:
    return S3Error(ErrorCode.MALFORMED_POLICY, message)


def _parse_statement(document: _StatementDocument, bucket: str | None) -> Statement:
    if bucket is None:
        if document.principal or document.not_principal:
            raise _malformed_policy_error("Policy document should not specify a principal")
        document.principal = "*"
    allows = document.effect == "Allow"
    for element, positive, negated in (
        ("Principal", document.principal, document.not_principal),
        ("Action", document.action, document.not_action),
        ("Resource", document.resource, document.not_resource),
    ):
        has_exactly_one = bool(positive) != bool(negated)
        if not has_exactly_one:
            raise _malformed_policy_error(f"Missing required field {element}")
    if allows and document.not_principal:
        raise _malformed_policy_error("Allow with NotPrincipal is not allowed")
    actions = _as_list(document.action or document.not_action)
    if not all(_is_valid_action(action, bucket) for action in actions):
        raise _malformed_policy_error("Policy has invalid action")
    try:
        conditions = tuple(
            parse_condition(operator, key, _condition_values(values))
            for operator, keys in document.condition.items()
            for key, values in keys.items()
        )
    except ValueError as error:
        raise _malformed_policy_error("Policy has an invalid condition") from error
    arns = _as_list(document.resource or document.not_resource)
    resources = [_parse_resource(arn, bucket) for arn in arns]
    return Statement(
        allows=allows,
        principals=_parse_principals(document.principal or document.not_principal),
        excludes_principals=bool(document.not_principal),
        action_patterns=tuple(actions),
        actions=tuple(compile_wildcard(action, ignores_case=True) for action in actions),
        excludes_actions=bool(document.not_action),
        resources=tuple(resource for resource in resources if resource is not None),
        excludes_resources=bool(document.not_resource),
        conditions=conditions,
    )


def _is_valid_action(action: str, bucket: str | None) -> bool:
    """Returns whether a policy may name an action. A user policy may name those of any service."""
    service, colon, name = action.lower().partition(":")
    is_s3_action = service == "s3" and bool(colon)
    is_any_service_action = service.replace("-", "").isalnum() and bool(name)
    is_user_policy = bucket is None
    return action == "*" or is_s3_action or (is_user_policy and is_any_service_action)


def _as_list(texts: _Texts | None) -> list[str]:
    if isinstance(texts, str):
        return [texts]
    return texts or []


def _condition_values(values: _Values) -> tuple[str, ...]:
    listed = values if isinstance(values, list) else [values]
    return tuple(value if isinstance(value, str) else str(value).lower() for value in listed)


def _parse_principals(element: str | dict[str, _Texts] | None) -> _Principals:
    """Parses principals: `*`, user IDs, or ARNs such as `arn:aws:iam::ID:root` and `arn:aws:iam:::user/NAME`. Service
    and federated principals never match.
    """
    if element == "*":
        return _Principals(everybody=True, names=())
    if not isinstance(element, dict) or not element.keys() <= {"AWS", "CanonicalUser", "Service", "Federated"}:
        raise _malformed_policy_error("Invalid principal in policy")
    names = [text for kind in ("AWS", "CanonicalUser") for text in _as_list(element.get(kind))]
    return _Principals(
        everybody="*" in names,
        names=tuple(map(_parse_principal_name, names)),
        services=tuple(_as_list(element.get("Service"))),
        identity_providers=tuple(_as_list(element.get("Federated"))),
    )


def _parse_principal_name(name: str) -> tuple[str, str]:
    """Returns an entry of `_Principals.names`."""
    if not name.startswith("arn:"):
        return "", name
    fields = name.split(":", _ARN_FIELDS - 1)
    if len(fields) != _ARN_FIELDS:
        raise _malformed_policy_error("Invalid principal in policy")
    _, _, service, _, account, resource = fields
    if service not in ("iam", "sts"):
        raise _malformed_policy_error("Invalid principal in policy")
    if resource == "root":
        return "", account
    return account, resource


def _parse_resource(text: str, bucket: str | None) -> str | None:
    """Returns the pattern of an S3 resource, or None for a resource of another service in a user policy."""
    if text == "*":
        return text
    fields = text.split(":", _ARN_FIELDS - 1)
    if len(fields) != _ARN_FIELDS or not text.startswith("arn:"):
        raise _malformed_policy_error("Policy has invalid resource")
    _, _, service, _, _, resource = fields
    if bucket is None:
        includes_s3 = service == "s3" or compile_wildcard(service)("s3")
        return resource if includes_s3 else None
    if service != "s3":
        raise _malformed_policy_error("Policy has invalid resource")
    bucket_pattern = resource.partition("/")[0]
    has_variable = "${" in bucket_pattern
    if not has_variable and not compile_wildcard(bucket_pattern)(bucket):
        raise _malformed_policy_error("Policy has invalid resource")
    return resource
