"""Plans a test's reruns from the requests that it sends without faults."""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from cluster.pipeline.faults.rule import (
    DELAY_KINDS,
    DELAY_RESPONSE,
    DROP_REQUEST,
    DROP_RESPONSE,
    ERROR_KINDS,
    KILL_KINDS,
    KINDS,
    OUTAGE,
    SILENCE,
    escape_resource,
)
from cluster.pipeline.log_entry import FaultHints, LogEntry, Role
from cluster.pipeline.request_pattern import RequestPattern
from orrery.explore.names import NamePatterns, without_numbers
from orrery.explore.observation import Caller, Observation
from orrery.explore.trial import Stage, Trial

DELAY_S_DEFAULT = 6.0
DELAY_S_MAX = 10.0
"""The longest delay that outlasts a short expiry."""
LONG_EXPIRY_S_MAX = 60.0
"""The longest expiry that a delay outlasts. A finding is confirmed and replayed in real time."""
EXPIRY_MARGIN_S = 1.0
"""The time by which a delay exceeds an expiry, in which another client can take over a lock or a message."""
LOOP_NAMES_MIN = 3
"""The minimum number of names, equal except for their numbers, that count as one resource of a loop."""
RESOURCES_PER_OPERATION_MAX = 32
"""The number of an operation's distinct resources and statements that get faults in one test."""

UNLIMITED_KINDS = frozenset({SILENCE, OUTAGE})
"""The faults that last until the client gives up."""
FAILURE_KINDS = frozenset({DROP_REQUEST, DROP_RESPONSE, *ERROR_KINDS, *UNLIMITED_KINDS})
"""The faults that a client sees as a failed request."""
_CONNECTION_KINDS = frozenset({DROP_REQUEST, DROP_RESPONSE, *UNLIMITED_KINDS})
"""The faults that end with the loss of the connection."""
_CALLER_KINDS = frozenset({"partial", "stale"})
"""The faults that a correct client library passes on to its caller."""
_SCRIPT_ROLES = (Role.SCRIPT, Role.READ_ONLY_SCRIPT)
_NO_HINTS = FaultHints(kinds=[], worthwhile_kinds=[], is_applied=False, is_idempotent=True, expiry_s=0.0)


class _Candidate(NamedTuple):
    """A request that can get faults."""

    position: int
    resource: str
    """The pattern of its first resource."""
    sender: str
    """The function that distinguishes it from other runs of the same script, or empty."""


def hints_of(entry: LogEntry) -> FaultHints:
    """Returns a request's hints. A protocol without faults has none."""
    return entry.hints if isinstance(entry.hints, FaultHints) and not entry.ends_stream else _NO_HINTS


def is_significant(entry: LogEntry) -> bool:
    """Returns False for a handshake, a heartbeat or an empty poll."""
    return not UNLIMITED_KINDS.issuperset(hints_of(entry).worthwhile_kinds)


def is_applied_write(entry: LogEntry) -> bool:
    """Returns whether a request has changed data, or might have. A script that has only read is no write."""
    return entry.access == "write" and hints_of(entry).is_applied and hints_of(entry).has_effects


def is_attempted_write(entry: LogEntry) -> bool:
    """Returns whether a request is meant to change data, at once or with the commit of its transaction."""
    return hints_of(entry).has_effects or (hints_of(entry).is_in_transaction and entry.access == "write")


def is_same_request(one: LogEntry, other: LogEntry) -> bool:
    """Returns whether two requests have the same resources, and the same statement, script or operation."""
    return action_of(one) == action_of(other) and one.resources == other.resources and not one.ends_stream


def action_of(entry: LogEntry) -> tuple[str, str]:
    """Returns a value that is equal for EVALSHA and the EVAL of the same script, and differs between statements."""
    return entry.protocol, hints_of(entry).identity or entry.operation


def outlasts_expiry(requests: Sequence[LogEntry], delay_s: float) -> bool:
    """Returns whether a delay is longer than a TTL or timeout that one of the requests has started."""
    return any(0 < hints_of(entry).expiry_s < delay_s for entry in requests)


def plan(test: str, run: Observation, other: Observation | None, kinds: Collection[str] = KINDS) -> list[Trial]:
    """Returns a trial for each distinct request of `run` and each fault. `other` reveals generated names."""
    groups, _ = _group_requests(run, other)
    in_test_transaction = find_requests_in_test_transactions(run.requests)
    trials: dict[str, Trial] = {}  # By rule, because two groups can lead to the same one.
    for group in groups:
        for candidate, kind in _choose_faults(run, group, in_test_transaction):
            if kind in kinds:
                trial = _make_trial(test, run, candidate, kind)
                trials[trial.rule] = trial
    return _without_repeated_waits(trials.values())


def _without_repeated_waits(trials: Iterable[Trial]) -> list[Trial]:
    """Returns the trials with only the first of each combination of an unlimited wait."""
    kept = []
    waits = set()
    for trial in trials:
        if trial.stage == Stage.UNLIMITED_WAIT:
            if trial.combination in waits:
                continue
            waits.add(trial.combination)
        kept.append(trial)
    return kept


def list_truncated_operations(run: Observation, other: Observation | None) -> list[str]:
    """Returns each `PROTOCOL:OPERATION` of which `plan` omits requests because of RESOURCES_PER_OPERATION_MAX."""
    _, truncated = _group_requests(run, other)
    return sorted(truncated)


def _group_requests(run: Observation, other: Observation | None) -> tuple[list[list[_Candidate]], set[str]]:
    """Returns the groups of equal requests, and the operations that have too many groups."""
    candidates = _find_candidates(run, other)
    # A shape is a request's protocol, operation and resource without numbers. It is a loop if it has many resources.
    resources_by_shape = defaultdict[tuple[str, str, str], set[str]](set)
    for position, resource, _ in candidates:
        entry = run.requests[position]
        resources_by_shape[entry.protocol, entry.operation, without_numbers(resource)].add(resource)
    groups: dict[tuple[str, str, str, Caller | None, str], list[_Candidate]] = {}
    group_counts = Counter[str]()
    truncated = set()
    for candidate in candidates:
        entry = run.requests[candidate.position]
        operation = f"{entry.protocol}:{entry.operation}"
        loop_name = without_numbers(candidate.resource)
        is_loop = len(resources_by_shape[entry.protocol, entry.operation, loop_name]) >= LOOP_NAMES_MIN
        name = loop_name if is_loop else candidate.resource
        # Two lines can send writes that differ only in their values, as a queue's claim and its completion do.
        writer = run.callers.get(candidate.position) if is_attempted_write(entry) else None
        key = operation, name, hints_of(entry).identity, writer, candidate.sender
        if key in groups:
            groups[key].append(candidate)
        elif group_counts[operation] < RESOURCES_PER_OPERATION_MAX:
            groups[key] = [candidate]
            group_counts[operation] += 1
        else:
            truncated.add(operation)
    return list(groups.values()), truncated


def _find_candidates(run: Observation, other: Observation | None) -> list[_Candidate]:
    """Returns the requests that can get a fault.

    A fault in a test's own check says nothing about the application, so those requests are used only if there are no
    others.
    """
    other_names = None
    if other is not None:
        other_names = (name for entry in other.requests for name in entry.resources)
    names = NamePatterns(other_names)
    positions = [position for position, entry in enumerate(run.requests) if hints_of(entry).worthwhile_kinds]
    from_application = [position for position in positions if position not in run.own_requests]
    if any(is_significant(run.requests[position]) for position in from_application):
        positions = from_application
    senders = _find_senders_of_shared_scripts(run, positions)
    candidates = []
    for position in positions:
        resource = resource_pattern(run.requests[position], names)
        candidates.append(_Candidate(position, resource, senders.get(position, "")))
    return candidates


def _find_senders_of_shared_scripts(run: Observation, positions: Sequence[int]) -> dict[int, str]:
    """Returns the function that runs each script, if another function runs the same script on the same keys.

    The arguments of one script can select different operations. A helper that has several callers stands for them.
    """
    scripts = {}
    outer_functions = defaultdict[str, set[str]](set)
    for position in positions:
        caller = run.callers.get(position)
        if caller is not None and hints_of(run.requests[position]).role in _SCRIPT_ROLES:
            scripts[position] = caller
            outer_functions[caller.function].add(caller.outer_function)
    runs_by_script = defaultdict[tuple[str, ...], dict[int, str]](dict)
    for position, caller in scripts.items():
        sender = caller.function
        if caller.outer_function and len(outer_functions[caller.function]) > 1:
            sender = caller.outer_function
        entry = run.requests[position]
        runs_by_script[*action_of(entry), *entry.resources][position] = sender
    senders: dict[int, str] = {}
    for runs in runs_by_script.values():
        if len(set(runs.values())) > 1:
            senders.update(runs)
    return senders


def _choose_faults(
    run: Observation, group: Sequence[_Candidate], in_test_transaction: set[int]
) -> Iterator[tuple[_Candidate, str]]:
    """Yields each fault of a group, with the first request that can get it."""
    excluded = set[str](KILL_KINDS)
    for candidate in group:
        for kind in hints_of(run.requests[candidate.position]).worthwhile_kinds:
            if kind in excluded:
                continue
            if kind in _CALLER_KINDS and candidate.position in run.direct_requests:
                continue
            if kind in _CONNECTION_KINDS and candidate.position in in_test_transaction:
                continue  # The test's data would be lost with the connection, so no application could pass.
            excluded.add(kind)
            yield candidate, kind


def _make_trial(test: str, run: Observation, candidate: _Candidate, kind: str) -> Trial:
    position, resource, sender = candidate
    entry = run.requests[position]
    delay_s = 0.0
    wait_s = 0.0
    if kind in DELAY_KINDS:
        delay_s, wait_s = _choose_delay(run.requests[: position + 1], kind)
    request = f"{without_numbers(resource)} {hints_of(entry).identity}"
    combination = entry.protocol, entry.operation, request, kind
    if kind in UNLIMITED_KINDS and not _needs_own_unlimited_wait(run, position, kind):
        # The client's timeouts and retries are usually the same for all requests of a protocol.
        scope = "with a time limit" if run.limits_duration else ""
        combination = entry.protocol, "", scope, kind
    return Trial(
        test=test,
        rule=format_rule(run, position, resource, kind, delay_s, sender),
        combination=combination,
        is_write=entry.access == "write",
        delay_s=delay_s,
        stage=_choose_stage(run, position, kind, wait_s),
        skipped_s=delay_s - wait_s,
    )


def _needs_own_unlimited_wait(run: Observation, position: int, kind: str) -> bool:
    """Returns whether `silence` or `outage` can show a bug that is specific to the request at `position`."""
    if kind == SILENCE:
        return bool(hints_of(run.requests[position]).block_s)
    return _is_second_write(run, position)


def _is_second_write(run: Observation, position: int) -> bool:
    """Returns whether the application's work is half done if the request at `position` fails."""
    earlier = [entry for at, entry in enumerate(run.requests[:position]) if at not in run.own_requests]
    return leaves_work_half_done(run.requests[position], earlier)


def leaves_work_half_done(entry: LogEntry, earlier: Sequence[LogEntry]) -> bool:
    """Returns whether a write follows a write to another system, or the acknowledgement of a message."""
    if not is_attempted_write(entry):
        return False
    writes = filter(is_applied_write, earlier)
    return any(write.protocol != entry.protocol or hints_of(write).role == Role.ACKNOWLEDGE for write in writes)


def _choose_stage(run: Observation, position: int, kind: str, wait_s: float) -> Stage:
    if kind in UNLIMITED_KINDS:
        return Stage.UNLIMITED_WAIT
    if kind in DELAY_KINDS:
        is_read_under_lock = wait_s <= EXPIRY_MARGIN_S and not is_attempted_write(run.requests[position])
        return Stage.KNOWN_HAZARD if is_read_under_lock else Stage.DELAY
    if kind == DROP_RESPONSE and is_applied_write(run.requests[position]):
        return Stage.RETRIED_WRITE
    if kind == DROP_REQUEST and _is_second_write(run, position):
        return Stage.KNOWN_HAZARD
    return Stage.OTHER_FAULT if kind in FAILURE_KINDS else Stage.KNOWN_HAZARD


def format_rule(run: Observation, position: int, resource: str, kind: str, delay_s: float, sender: str = "") -> str:
    """Returns the rule that injects the fault `kind` into the request at `position`.

    After another function's requests, it counts from the first of `sender`, so that polls cannot shift it.
    """
    entry = run.requests[position]
    # A colon would end the operation's part of the rule.
    operation = escape_resource(entry.operation).replace(":", "?")
    target = f"{entry.protocol}:{operation}"
    if resource != "*":
        target += f":{resource}"
    pattern = RequestPattern.parse(target)
    matches = find_matches(pattern, kind, run.requests[: position + 1])
    nth = str(len(matches))
    follows_another_sender = bool(sender) and not all(run.is_sent_by(match, sender) for match in matches)
    if follows_another_sender and kind != OUTAGE:  # An outage also affects the other connections.
        matches = find_matches_of_sender(pattern, kind, run, sender)
        if position in matches:
            nth = f"{matches.index(position) + 1}@{sender}"
    rule = f"{target}#{nth} {kind}"
    return f"{rule}={delay_s:g}s" if delay_s else rule


def find_matches_of_sender(pattern: RequestPattern, kind: str, run: Observation, sender: str) -> list[int]:
    """Returns the positions that `#NTH@SENDER` counts: those from the sender's first request on, on its connection."""
    matches = find_matches(pattern, kind, run.requests)
    sent = [position for position in run.callers if run.is_sent_by(position, sender)]
    if sent and run.requests[sent[0]].code == "NOSCRIPT":  # In another run, another thread may load the script first.
        sent = [position for position in sent if position in matches and run.requests[position].code != "NOSCRIPT"]
    if not sent:
        return []
    first = sent[0]
    connection = run.requests[first].connection
    return [position for position in matches if position >= first and run.requests[position].connection == connection]


def find_matches(pattern: RequestPattern, kind: str, requests: Sequence[LogEntry]) -> list[int]:
    """Returns the positions of the requests that a rule's `#NTH` counts."""
    return [
        position
        for position, entry in enumerate(requests)
        if kind in hints_of(entry).kinds and pattern.matches(entry.protocol, entry.operation, entry.resources)
    ]


def _choose_delay(requests: Sequence[LogEntry], kind: str) -> tuple[float, float]:
    """Returns a delay that outlasts the expiries that the requests have started, and its part that takes real time."""
    expiries = [hints_of(entry).expiry_s for entry in requests]
    if short := [expiry_s for expiry_s in expiries if 0 < expiry_s < DELAY_S_MAX]:
        delay_s = min(_add_margin(max(short)), DELAY_S_MAX)
        # A late request can follow its own retry, which depends on the client's clock.
        return delay_s, EXPIRY_MARGIN_S if kind == DELAY_RESPONSE else delay_s
    long = [expiry_s for expiry_s in expiries if 0 < expiry_s <= LONG_EXPIRY_S_MAX]
    if long and kind == DELAY_RESPONSE:
        return _add_margin(max(long)), DELAY_S_DEFAULT  # The real part still exceeds the usual timeouts of clients.
    return DELAY_S_DEFAULT, DELAY_S_DEFAULT


def _add_margin(expiry_s: float) -> float:
    return math.ceil((expiry_s + EXPIRY_MARGIN_S) * 10) / 10  # Rounds up to a tenth of a second.


def find_requests_in_test_transactions(requests: Sequence[LogEntry]) -> set[int]:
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
        began_before_body = hints_of(requests[positions[0]]).role != Role.BEGIN
        has_write = any(requests[position].access == "write" for position in positions)
        if began_before_body or has_write:
            rolled_back.update(positions)
    return rolled_back


def resource_pattern(entry: LogEntry, names: NamePatterns) -> str:
    """Returns the pattern of a request's first resource, which also matches in another run."""
    if not entry.resources:
        return "*"
    return names.pattern(entry.resources[0]) or "*"
