"""Plans a test's reruns from the requests that it sends without faults."""

import math
from collections import defaultdict
from collections.abc import Collection, Sequence

from cluster.pipeline.faults.rule import DELAY_KINDS, DROP_REQUEST, DROP_RESPONSE, KINDS, escape_resource
from cluster.pipeline.log_entry import FaultHints, LogEntry
from cluster.pipeline.request_pattern import RequestPattern
from orrery.explore.names import NamePatterns, without_numbers
from orrery.explore.observation import Observation
from orrery.explore.trial import Trial

DELAY_S_DEFAULT = 6.0
DELAY_S_MAX = 10.0
EXPIRY_MARGIN_S = 1.0
"""The time by which a delay exceeds an expiry, in which another client can take over a lock or a message."""
LOOP_NAMES_MIN = 3
"""The minimum number of names, equal except for their numbers, that count as one resource of a loop."""
RESOURCES_PER_OPERATION_MAX = 32
"""The number of an operation's resources that get faults in one test. Further ones are taken to be part of a loop."""

_CALLER_KINDS = frozenset({"partial", "stale"})
"""The faults that a correct client library passes on to its caller."""
ACKNOWLEDGEMENTS = frozenset({"OffsetCommit", "DeleteMessage", "DeleteMessageBatch", "XACK"})
_NO_HINTS = FaultHints(kinds=[], worthwhile_kinds=[], is_applied=False, is_idempotent=True, expiry_s=0.0)


def hints_of(entry: LogEntry) -> FaultHints:
    """Returns a request's hints. A protocol without faults has none."""
    return entry.hints if isinstance(entry.hints, FaultHints) and not entry.ends_stream else _NO_HINTS


def is_applied_write(entry: LogEntry) -> bool:
    """Returns whether a request has changed data, or might have. A script that has only read is no write."""
    return entry.access == "write" and hints_of(entry).is_applied and hints_of(entry).has_effects


def is_attempted_write(entry: LogEntry) -> bool:
    """Returns whether a request is meant to change data, at once or with the commit of its transaction."""
    return hints_of(entry).has_effects or (hints_of(entry).is_in_transaction and entry.access == "write")


def is_same_request(one: LogEntry, other: LogEntry) -> bool:
    """Returns whether two requests have the same operation and resources."""
    is_same_operation = (one.protocol, one.operation) == (other.protocol, other.operation)
    return is_same_operation and one.resources == other.resources and not one.ends_stream


def outlasts_expiry(requests: Sequence[LogEntry], delay_s: float) -> bool:
    """Returns whether a delay is longer than a TTL or timeout that one of the requests has started."""
    return any(0 < hints_of(entry).expiry_s < delay_s for entry in requests)


def plan(test: str, run: Observation, other: Observation | None, kinds: Collection[str] = KINDS) -> list[Trial]:
    """Returns a trial for each distinct operation, resource and fault of `run`. `other` reveals generated names."""
    requests = run.requests
    other_names = None
    if other is not None:
        other_names = (name for entry in other.requests for name in entry.resources)
    names = NamePatterns(other_names)
    resources = {position: _resource_pattern(requests[position], names) for position in _find_candidates(run)}
    # A shape is a request's protocol, operation and resource without numbers. Each group gets one trial per fault.
    # A group is a whole shape if that has enough resources to be a loop, and otherwise a single resource.
    resources_by_shape = defaultdict[tuple[str, str, str], set[str]](set)
    for position, resource in resources.items():
        entry = requests[position]
        resources_by_shape[entry.protocol, entry.operation, without_numbers(resource)].add(resource)
    groups_by_operation = defaultdict[tuple[str, str], set[tuple[str, ...]]](set)
    trials: dict[tuple[str, ...], Trial] = {}
    in_test_transaction = _find_requests_in_test_transactions(requests)
    for position, resource in resources.items():
        entry = requests[position]
        shape = entry.protocol, entry.operation, without_numbers(resource)
        is_loop = len(resources_by_shape[shape]) >= LOOP_NAMES_MIN
        group = shape if is_loop else (*shape, resource)
        operation_groups = groups_by_operation[entry.protocol, entry.operation]
        if group not in operation_groups and len(operation_groups) >= RESOURCES_PER_OPERATION_MAX:
            continue
        operation_groups.add(group)
        for kind in hints_of(entry).worthwhile_kinds:
            if kind not in kinds or (*group, kind) in trials:
                continue
            if kind in _CALLER_KINDS and position in run.direct_requests:
                continue
            if kind in (DROP_REQUEST, DROP_RESPONSE) and position in in_test_transaction:
                continue  # The test's data would be lost with the connection, so no application could pass.
            delay_s = choose_delay_s(requests, position) if kind in DELAY_KINDS else 0.0
            rule = _format_rule(requests, position, resource, kind, delay_s)
            trials[(*group, kind)] = Trial(test, rule, (*shape, kind), entry.access == "write", delay_s)
    trials_by_rule = {trial.rule: trial for trial in trials.values()}  # Removes trials with equal rules.
    return list(trials_by_rule.values())


def _find_candidates(run: Observation) -> list[int]:
    """Returns the positions of the requests that can get a fault.

    A fault in a test's own check says nothing about the application, so those requests are used only if there are no
    others.
    """
    worthwhile = [position for position, entry in enumerate(run.requests) if hints_of(entry).worthwhile_kinds]
    from_application = [position for position in worthwhile if position not in run.own_requests]
    return from_application or worthwhile


def _format_rule(requests: Sequence[LogEntry], position: int, resource: str, kind: str, delay_s: float) -> str:
    """Returns the rule that injects the fault `kind` into the request at `position`."""
    entry = requests[position]
    # A colon would end the operation's part of the rule.
    operation = escape_resource(entry.operation).replace(":", "?")
    target = f"{entry.protocol}:{operation}"
    if resource != "*":
        target += f":{resource}"
    nth = len(find_matches(RequestPattern.parse(target), kind, requests[: position + 1]))
    rule = f"{target}#{nth} {kind}"
    return f"{rule}={delay_s:g}s" if delay_s else rule


def find_matches(pattern: RequestPattern, kind: str, requests: Sequence[LogEntry]) -> list[int]:
    """Returns the positions of the requests that a rule's `#NTH` counts."""
    return [
        position
        for position, entry in enumerate(requests)
        if kind in hints_of(entry).kinds and pattern.matches(entry.protocol, entry.operation, entry.resources)
    ]


def choose_delay_s(requests: Sequence[LogEntry], position: int) -> float:
    """Returns a delay that outlasts the TTLs and timeouts that the test has started up to a request, if one can."""
    expiries = (hints_of(entry).expiry_s for entry in requests[: position + 1])
    longest_s = max((expiry_s for expiry_s in expiries if 0 < expiry_s < DELAY_S_MAX), default=0.0)
    if not longest_s:
        return DELAY_S_DEFAULT
    delay_s = math.ceil((longest_s + EXPIRY_MARGIN_S) * 10) / 10  # Rounds up to a tenth of a second.
    return min(delay_s, DELAY_S_MAX)


def _find_requests_in_test_transactions(requests: Sequence[LogEntry]) -> set[int]:
    """Returns the positions of the requests in a transaction that the test's teardown rolls back.

    Such a transaction is open at the end of the body, and has a write or began before the body.
    """
    open_transactions = defaultdict[str, list[int]](list)
    for position, entry in enumerate(requests):
        if hints_of(entry).is_in_transaction:
            open_transactions[entry.connection].append(position)
        else:
            open_transactions.pop(entry.connection, None)
    rolled_back: set[int] = set()
    for positions in open_transactions.values():
        began_before_body = requests[positions[0]].operation != "BEGIN"
        has_write = any(requests[position].access == "write" for position in positions)
        if began_before_body or has_write:
            rolled_back.update(positions)
    return rolled_back


def _resource_pattern(entry: LogEntry, names: NamePatterns) -> str:
    if not entry.resources:
        return "*"
    return names.pattern(entry.resources[0]) or "*"
