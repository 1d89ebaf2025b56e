"""Finds the Deny statements of queue policies, which are stored but not enforced."""

from collections.abc import Mapping
from typing import Any

from services.broker.queues.queue import Queue
from structures.json_values import decode_json_value
from structures.memoize import memoize

ADVICE = "use `orrery users grants add --deny` instead"
LISTED_QUEUES_MAX = 5


@memoize(1024)
def has_denial(policy: str) -> bool:
    """Returns whether a normalized policy, which may be empty, has a Deny statement that restricts users.

    A denial of connections without TLS does not count. Deployment tools add it to queues, and `--secure` enforces it.
    """
    if not policy:
        return False
    statements: Any = decode_json_value(policy).get("Statement", [])
    if not isinstance(statements, list):
        statements = [statements]
    for statement in statements:
        is_denial = isinstance(statement, dict) and statement.get("Effect") == "Deny"
        if is_denial and not _is_without_tls(statement.get("Condition")):
            return True
    return False


def _is_without_tls(condition: object) -> bool:
    """Returns whether a statement's only condition is that the connection has no TLS."""
    match condition:
        case {"Bool": {"aws:SecureTransport": [value] | value, **other_keys}, **other_operators}:
            return str(value).lower() == "false" and not (other_keys or other_operators)
    return False


def denial_warnings(queues: Mapping[str, Queue]) -> list[str]:
    """Returns a warning for `orrery status` if the stored policy of any queue has a denial."""
    names = sorted(name for name, queue in queues.items() if has_denial(queue.record.attributes.get("Policy", "")))
    if not names:
        return []
    listed = ", ".join(names[:LISTED_QUEUES_MAX])
    if len(names) > LISTED_QUEUES_MAX:
        listed += " and others"
    return [f"a Deny in the queue policy of {listed} has no effect; {ADVICE}"]
