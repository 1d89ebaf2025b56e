"""Explains why a rule has ended without a hit."""

from collections.abc import Sequence

from cluster.pipeline.faults.messages import RuleStatus
from runtime.terminal import escape_unprintable

SIMILAR_REQUESTS_MAX = 5


def describe_miss(rule: str, statuses: Sequence[RuleStatus]) -> str:
    """Returns a warning about a rule that had no hit, from its final status on each node or after each test."""
    text = f"no requests got the fault of '{rule}'"
    matches = sum(status.matches for status in statuses)
    similar = list(dict.fromkeys(name for status in statuses for name in status.similar))
    if matches:
        text += f", although {matches} matched its pattern"
    elif similar:
        text += f"; similar requests that passed: {', '.join(similar[:SIMILAR_REQUESTS_MAX])}"
    return escape_unprintable(text)
