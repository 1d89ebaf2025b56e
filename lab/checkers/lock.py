"""The checker for fenced locks: tokens strictly increase, and none is accepted after a later one was granted.

| f | key | value of the invocation | value of the completion |
|---|---|---|---|
| `acquire` | lock | null | the token, an integer; `fail` if the lock was not granted |
| `renew`, `fenced-write` | lock | the token | null; `ok` only if the token was accepted |
| `release` | lock | the token | null; `ok` only if the token still held the lock |

A lease may expire while its holder is paused, so two clients may both believe that they hold a lock. That is not an
anomaly. The anomaly is that the lock service, or the resource it protects, accepts a token after a later one was
granted.

Reference: Kleppmann, "How to do distributed locking", 2016; Burrows, "The Chubby lock service", OSDI 2006, section 2.4.
"""

from collections import defaultdict
from dataclasses import dataclass

from lab.checkers.history import NEVER, History, Operation, canonical_json
from lab.checkers.model_interface import ModelMismatch
from lab.checkers.verdict import (
    Anomaly,
    CheckLimits,
    Verdict,
    build_anomaly,
    pair_with_highest_preceding,
    verdict_from_anomalies,
)

USES = ("renew", "fenced-write", "release")


@dataclass(frozen=True, slots=True)
class FencingTokenEvent:
    """An operation in which a fencing token was granted or accepted."""

    operation: Operation
    token: int

    @property
    def name(self) -> str:
        return f"process {self.operation.process} ({self.operation.line_range})"


def check_locks(history: History, limits: CheckLimits) -> Verdict:
    """Checks all locks in the history. Raises ModelMismatch."""
    grants: dict[str, list[FencingTokenEvent]] = defaultdict(list)
    uses: dict[str, list[FencingTokenEvent]] = defaultdict(list)
    first_indeterminate: dict[str, int] = {}
    for operation in history.operations:
        if operation.f != "acquire" and operation.f not in USES:
            raise ModelMismatch(operation, "a lock supports only acquire, renew, fenced-write and release")
        token = operation.output if operation.f == "acquire" else operation.input
        if operation.f == "acquire" and operation.outcome == "info":
            first_indeterminate.setdefault(canonical_json(operation.key), operation.invoked)
        if operation.outcome != "ok":
            continue
        if type(token) is not int:
            raise ModelMismatch(operation, "a fencing token must be an integer")
        events = grants if operation.f == "acquire" else uses
        events[canonical_json(operation.key)].append(FencingTokenEvent(operation, token))
    anomalies: list[Anomaly] = []
    for lock in sorted(grants.keys() | uses.keys()):
        anomalies += _check_tokens_increase(lock, grants[lock])
        anomalies += _check_token_uses(lock, grants[lock], uses[lock], first_indeterminate.get(lock, NEVER))
    grant_count = sum(map(len, grants.values()))
    use_count = sum(map(len, uses.values()))
    summary = f"{grant_count} grants of {len(grants)} locks: tokens strictly increase, none is used late"
    return verdict_from_anomalies("lock", anomalies, grant_count + use_count, summary, limits)


def _check_tokens_increase(lock: str, grants: list[FencingTokenEvent]) -> list[Anomaly]:
    """Checks that fencing tokens are unique and that a later grant never has a lower token. O(n log n)."""
    anomalies = []
    first: dict[int, FencingTokenEvent] = {}
    for grant in grants:
        other = first.setdefault(grant.token, grant)
        if other is not grant:
            text = f"lock {lock}: token {grant.token} was given to {other.name} and to {grant.name}"
            anomalies.append(_build_token_anomaly("token-given-twice", text, grant, other))
    for grant, highest in pair_with_highest_preceding(grants, lambda grant: grant.token):
        if grant.token < highest.token:
            text = f"lock {lock}: {grant.name} got token {grant.token} after {highest.name} had got {highest.token}"
            anomalies.append(_build_token_anomaly("token-went-back", text, grant, highest))
    return anomalies


def _check_token_uses(
    lock: str, grants: list[FencingTokenEvent], uses: list[FencingTokenEvent], first_indeterminate: int
) -> list[Anomaly]:
    """Checks that a token is accepted only after its grant, and before its release or a later grant.

    `first_indeterminate` is the line of the first indeterminate `acquire`, which may have granted any token.
    """
    anomalies = []
    grant_by_token = {grant.token: grant for grant in reversed(grants)}
    released: dict[int, FencingTokenEvent] = {}
    by_completion = sorted(grants, key=lambda grant: grant.operation.completed)
    index = 0
    highest: FencingTokenEvent | None = None
    # Process uses in invocation order, comparing each with the operations that completed before it.
    for use in sorted(uses, key=lambda use: use.operation.invoked):
        while index < len(by_completion) and by_completion[index].operation.precedes(use.operation):
            grant = by_completion[index]
            if highest is None or grant.token > highest.token:
                highest = grant
            index += 1
        accepted = f"{use.operation.f} with token {use.token} by {use.name} was accepted"
        grant_of_use = grant_by_token.get(use.token)
        if grant_of_use is None:
            may_have_been_granted = use.operation.completed > first_indeterminate
            if not may_have_been_granted:
                text = f"lock {lock}: {accepted}, but that token was never given"
                anomalies.append(_build_token_anomaly("token-never-given", text, use))
        elif use.operation.precedes(grant_of_use.operation):
            text = f"lock {lock}: {accepted} before the token was requested by {grant_of_use.name}"
            anomalies.append(_build_token_anomaly("token-never-given", text, use, grant_of_use))
        if highest is not None and highest.token > use.token:
            text = f"lock {lock}: {accepted} after {highest.name} had got token {highest.token}: two holders"
            others = [highest] if grant_of_use is None else [highest, grant_of_use]
            anomalies.append(_build_token_anomaly("two-holders", text, use, *others))
        release = released.get(use.token)
        if release is not None and release.operation.precedes(use.operation):
            text = f"lock {lock}: {accepted} after its release by {release.name}"
            anomalies.append(_build_token_anomaly("used-after-release", text, use, release))
        completes_first = release is None or use.operation.completed < release.operation.completed
        if use.operation.f == "release" and completes_first:
            released[use.token] = use
    return anomalies


def _build_token_anomaly(name: str, text: str, *events: FencingTokenEvent) -> Anomaly:
    tokens = {event.operation.number: event.token for event in events}
    operations = (event.operation for event in events)
    return build_anomaly(lambda operation: f"{operation.f} token {tokens[operation.number]}", name, text, *operations)
