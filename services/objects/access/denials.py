"""Finds the errors in a policy's Deny statements that would make them silently deny nothing.

A valid name of something that exists only in AWS, such as another account or a VPC endpoint, is not an error.
"""

import json
import logging
from collections import Counter

from cluster.aws.sts import ACCOUNT_ID
from services.objects.access.actions import OBJECT_ACTIONS, REQUIRED_GRANTS, UNIMPLEMENTED_ACTIONS
from services.objects.access.patterns import compile_wildcard
from services.objects.access.policy import Policy, Statement, parse_policy
from services.objects.access.request import is_known_condition_key
from services.objects.errors import ErrorCode, S3Error
from structures.memoize import memoize

_NAMED_PRINCIPAL_TYPES = {"user": 1, "role": 1, "assumed-role": 2}
"""The number of slashes in the resource part of each type of principal ARN."""
_SERVICE_DOMAINS = (".amazonaws.com", ".amazonaws.com.cn", ".aws.internal")

_log = logging.getLogger(__name__)


def parse_new_policy(document: bytes, bucket: str | None) -> Policy:
    """Returns the result of `parse_policy`. Raises S3Error (MalformedPolicy) also for an ineffective denial."""
    policy = parse_policy(document, bucket)
    try:
        json.loads(document, object_pairs_hook=_reject_duplicate_keys)
    except (ValueError, RecursionError) as error:
        raise S3Error(ErrorCode.MALFORMED_POLICY, "This policy contains invalid Json") from error
    if problem := _find_problem(policy):
        raise S3Error(ErrorCode.MALFORMED_POLICY, problem)
    return policy


@memoize(1024, bytes_max=64 << 20)
def parse_stored_policy(document: bytes, bucket: str | None) -> Policy:
    """Returns the result of `parse_policy`, and logs an ineffective denial. The policy's other parts must apply."""
    policy = parse_policy(document, bucket)
    if problem := _find_problem(policy):
        _log.warning("a stored policy has an invalid denial", extra={"bucket": bucket or "", "reason": problem})
    return policy


def _reject_duplicate_keys(entries: list[tuple[str, object]]) -> None:
    """Raises S3Error if a JSON object repeats a key. Only its last value would apply, which can drop a denial."""
    for key, count in Counter(key for key, _ in entries).items():
        if count > 1:
            raise S3Error(ErrorCode.MALFORMED_POLICY, f"The key {key[:100]!a} occurs more than once in an object")


def _find_problem(policy: Policy) -> str:
    """Returns the first error in the policy's Deny statements, or an empty string."""
    for statement in policy.statements:
        if statement.allows:
            continue
        problem = _check_principals(statement) or _check_actions(statement) or _check_conditions(statement)
        if problem:
            return problem
    return ""


def _check_principals(statement: Statement) -> str:
    principals = statement.principals
    if statement.excludes_principals or principals.everybody:
        return ""
    if not (principals.names or principals.services or principals.identity_providers):
        return "Invalid principal in policy: a Deny must name a principal"
    for service in principals.services:
        if "*" in service or not service.endswith(_SERVICE_DOMAINS):
            return f"Invalid principal in policy: {service!r} is not a service"
    for account, name in principals.names:
        kind, slash, _ = name.partition("/")
        is_account_id = len(account) == len(ACCOUNT_ID) and account.isdigit()
        if is_account_id and account != ACCOUNT_ID:
            # The users and roles of other accounts can have paths.
            is_valid = bool(slash) and kind in (*_NAMED_PRINCIPAL_TYPES, "federated-user")
        else:
            is_valid = not slash or name.count("/") == _NAMED_PRINCIPAL_TYPES.get(kind)
        if not name or "*" in name or not is_valid:
            return f"Invalid principal in policy: {name!r} is not a user, a role or a role session"
    return ""


def _check_actions(statement: Statement) -> str:
    if statement.excludes_actions:
        return ""
    resources = ("*",) if statement.excludes_resources else statement.resources
    # A variable can stand for a bucket or an object, and a wildcard can match the slash before a key.
    names_bucket = any("/" not in resource or "${" in resource for resource in resources)
    names_object = any("/" in resource or "*" in resource or "$" in resource for resource in resources)
    for pattern in statement.action_patterns:
        if not pattern.lower().startswith("s3:"):
            continue
        matches = compile_wildcard(pattern, ignores_case=True)
        if actions := [action for action in REQUIRED_GRANTS if matches(action)]:
            has_resource = (names_object if action in OBJECT_ACTIONS else names_bucket for action in actions)
            if not any(has_resource):
                return f"Action does not apply to any resource(s) in statement: {pattern}"
        elif not any(map(matches, UNIMPLEMENTED_ACTIONS)):
            return f"Policy has invalid action: {pattern}"
    return ""


def _check_conditions(statement: Statement) -> str:
    for condition in statement.conditions:
        if not is_known_condition_key(condition.key) and not condition.holds_without_key:
            return f"Policy has an invalid condition key: {condition.key} is unknown, so the Deny cannot apply"
    return ""
