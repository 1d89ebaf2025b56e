"""The lease checker: a lease never expires early or reappears, and its keys are deleted atomically.

| f | key | value of the invocation | value of the completion |
|---|---|---|---|
| `grant` | lease | `{"ttl_s": 3}` | `{"ttl_s": 3}`: the granted TTL |
| `attach` | lease | the key to attach | `{"there": true}`; false: there is no such lease |
| `keepalive` | lease | null | `{"ttl_s": 3}`; 0: there is no such lease |
| `revoke` | lease | null | `{"there": true}`; false: there was no such lease |
| `look` | lease | null | `{"keys": ["a", "b"]}`: the attached keys that exist, read atomically |

The checker assumes that each id is granted once, and that its keys belong to no other lease and are not deleted
otherwise. Unlike other checkers it uses `time`, which must come from one clock: the simulator's or one machine's.
Server clocks may drift by DRIFT_MAX. Eventual expiry is not checked; the workload must wait for it.

Reference: Gray and Cheriton, "Leases", SOSP 1989.
"""

from dataclasses import dataclass, field
from functools import partial
from typing import Literal, TypeAlias

from lab.checkers.history import History, Operation, canonical_json
from lab.checkers.model_interface import ModelMismatch
from lab.checkers.verdict import Anomaly, CheckLimits, Verdict, build_anomaly, verdict_from_anomalies

DRIFT_MAX = 0.02
"""Maximum fraction by which a server's clock may run fast."""
_State: TypeAlias = Literal["there", "gone"]


@dataclass(slots=True)
class _LeaseObservations:
    name: str
    seen: list[tuple[Operation, _State]] = field(default_factory=list)
    """Responses that showed whether the lease existed, in invocation order."""
    promises: list[tuple[Operation, float]] = field(default_factory=list)
    """Acknowledged grants and renewals, with their TTL in seconds."""
    revokes: list[Operation] = field(default_factory=list)
    """Revocations that may have taken effect."""
    attached: list[Operation] = field(default_factory=list)
    looks: list[tuple[Operation, frozenset[str]]] = field(default_factory=list)


def check_leases(history: History, limits: CheckLimits) -> Verdict:
    """Checks all leases in the history. Raises ModelMismatch."""
    leases: dict[str, _LeaseObservations] = {}
    answered = 0
    for operation in history.operations:
        name = canonical_json(operation.key)
        if operation.outcome == "ok":
            answered += 1
        _record_operation(leases.setdefault(name, _LeaseObservations(name)), operation)
    anomalies: list[Anomaly] = []
    for lease in leases.values():
        _infer_state_from_key_reads(lease)
        anomalies += _check_no_early_expiry(lease)
        anomalies += _check_no_reappearance(lease)
        anomalies += _check_atomic_key_deletion(lease)
    success_summary = f"{len(leases)} leases: none expired early, reappeared or lost only some of its keys"
    return verdict_from_anomalies("lease", anomalies, answered, success_summary, limits)


def _record_operation(lease: _LeaseObservations, operation: Operation) -> None:
    f = operation.f
    if f not in ("grant", "attach", "keepalive", "revoke", "look"):
        raise ModelMismatch(operation, "a lease supports only grant, attach, keepalive, revoke and look")
    if f == "revoke" and operation.outcome != "fail":
        lease.revokes.append(operation)
    if operation.outcome != "ok":
        return
    response = operation.output
    if not isinstance(response, dict):
        raise ModelMismatch(operation, "expected an object")
    if f in ("grant", "keepalive"):
        ttl_s = response.get("ttl_s")
        if type(ttl_s) is not int:
            raise ModelMismatch(operation, "ttl_s must be an integer")
        lease.seen.append((operation, "there" if ttl_s > 0 else "gone"))
        if ttl_s > 0:
            lease.promises.append((operation, ttl_s))
    elif f == "look":
        keys = response.get("keys")
        if not isinstance(keys, list):
            raise ModelMismatch(operation, "keys must be a list")
        lease.looks.append((operation, frozenset(map(canonical_json, keys))))
    else:
        exists = response.get("there")
        if type(exists) is not bool:
            raise ModelMismatch(operation, '"there" must be true or false')
        # A successful revoke ends the lease, so it is no evidence that the lease still exists.
        if f == "attach" or not exists:
            lease.seen.append((operation, "there" if exists else "gone"))
        if f == "attach" and exists:
            lease.attached.append(operation)


def _infer_state_from_key_reads(lease: _LeaseObservations) -> None:
    """Infers lease state from key reads: live if any key exists, gone if all attached keys are missing."""
    for look, keys in lease.looks:
        has_attached_keys = any(attach.precedes(look) for attach in lease.attached)
        if keys:
            lease.seen.append((look, "there"))
        elif has_attached_keys:
            lease.seen.append((look, "gone"))
    lease.seen.sort(key=lambda seen: seen[0].invoked)


def _check_no_early_expiry(lease: _LeaseObservations) -> list[Anomaly]:
    """Checks that the lease was not seen to be gone within its TTL, unless it may have been revoked."""
    anomalies = []
    for gone, state in lease.seen:
        if state == "there":
            continue
        may_be_revoked = any(revoke.invoked < gone.completed for revoke in lease.revokes)
        if may_be_revoked:
            continue
        for promise, ttl_s in lease.promises:
            # The TTL started after the request was sent, so this is the earliest valid expiry.
            end_ns = promise.invoked_ns + int(ttl_s * (1 - DRIFT_MAX) * 1e9)
            if gone.completed_ns < end_ns and not gone.precedes(promise):
                left_s = (end_ns - gone.completed_ns) / 1e9
                text = (
                    f"lease {lease.name} was gone for the {gone.f} of {gone.line_range}, at least "
                    f"{left_s:.3f} s before the "
                    f"end of the {ttl_s:g} s TTL granted to the {promise.f} of {promise.line_range}"
                )
                anomalies.append(_anomaly("ended-early", text, gone, promise))
                break
    return anomalies


def _check_no_reappearance(lease: _LeaseObservations) -> list[Anomaly]:
    anomalies = []
    ended = [seen for seen, state in lease.seen if state == "gone"]
    ended += [revoke for revoke in lease.revokes if revoke.outcome == "ok"]
    first_end = min(ended, key=lambda operation: operation.completed, default=None)
    if first_end is None:
        return []
    for seen, state in lease.seen:
        if state == "there" and first_end.precedes(seen):
            text = (
                f"lease {lease.name} existed for the {seen.f} of {seen.line_range}, after its end was observed by the "
                f"{first_end.f} of {first_end.line_range}"
            )
            anomalies.append(_anomaly("came-back", text, seen, first_end))
    return anomalies


def _check_atomic_key_deletion(lease: _LeaseObservations) -> list[Anomaly]:
    """Checks that a read of a lease's keys (`look`) returns either none or all that were attached before it."""
    anomalies = []
    for look, keys in lease.looks:
        attached_before = [attach for attach in lease.attached if attach.precedes(look)]
        missing = [attach for attach in attached_before if canonical_json(attach.input) not in keys]
        if keys and missing:
            text = (
                f"lease {lease.name}: the look of {look.line_range} shows {', '.join(sorted(keys))}, but not "
                f"{canonical_json(missing[0].input)}, which the attach of {missing[0].line_range} had attached"
            )
            anomalies.append(_anomaly("torn-end", text, look, missing[0]))
    return anomalies


def _operation_label(operation: Operation) -> str:
    return f"{operation.f} {'' if operation.output is None else canonical_json(operation.output)}"


_anomaly = partial(build_anomaly, _operation_label)
