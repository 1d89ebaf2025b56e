"""Kafka's operations and resource types, and their relation to the grants of the user store. No I/O."""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from cluster.users.policy import Policy
from cluster.users.records import Grant
from services.broker.errors import ErrorCode

TOPIC = "topic"
GROUP = "group"
CLUSTER = "cluster"
TRANSACTIONAL_ID = "transactional_id"
"""The values of `Grant.kind` for Kafka's resource types."""
DENIAL_CODES = {
    TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}


class Operation(IntEnum):
    """A Kafka operation with its protocol code. The action of a grant is its name in lowercase."""

    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12


_ADMIN_ACTIONS = ("create", "delete", "alter", "cluster_action", "describe_configs", "alter_configs")
_IMPLIED_BY_ALLOWANCE = {
    **dict.fromkeys(("read", "write", "delete", "alter"), "describe"),
    "alter_configs": "describe_configs",
}


_compiled: WeakKeyDictionary[Policy, Policy] = WeakKeyDictionary()


def compile_operations(policy: Policy) -> Policy:
    """Returns a policy whose actions are Kafka's operations, including those that other actions imply.

    The result is kept as long as `policy`, which a user's connections and calls share until the users change.
    """
    if (operations := _compiled.get(policy)) is None:
        operations = _compiled[policy] = Policy(_expand(policy.grants))
    return operations


def _expand(grants: Iterable[Grant]) -> Iterator[Grant]:
    for grant in grants:
        actions = set(grant.actions)
        if "admin" in actions:
            actions.update(_ADMIN_ACTIONS)
        if not grant.deny:
            actions |= {implied for action, implied in _IMPLIED_BY_ALLOWANCE.items() if action in actions}
            if grant.kind == CLUSTER and actions & {"create", "*"} and not grant.start and not grant.end:
                yield Grant(grant.service, ("create",), kind=TOPIC)
        yield replace(grant, actions=tuple(sorted(actions)))
