"""The faults that the injector derives from the network faults, so that no protocol implements them.

| fault | the protocol produces | the injector adds |
|---|---|---|
| `silence` | `delay-response` | the longest delay; `#NTH` also counts empty polls |
| `outage` | `drop-request` | `#NTH` also selects all later matches; the operation `*` closes connections |
| `kill-client` | `drop-request` | SIGKILL before the connection closes |
| `kill-client-after` | `delay-response` | SIGKILL in place of the delay |
"""

from cluster.pipeline.core import ClientRequest, FaultSupport
from cluster.pipeline.faults.rule import BASE_KINDS, KILL_KINDS, SILENCE, FaultKind


def is_counted(support: FaultSupport, request: ClientRequest, kind: FaultKind) -> bool:
    """Returns whether `#NTH` counts a request for a fault, which may be derived."""
    base_kind = BASE_KINDS.get(kind, kind)
    if kind == SILENCE:  # An idle consumer sends only empty polls, and must notice a dead connection too.
        return support.applies_unnumbered(request, base_kind)
    return support.applies(request, base_kind)


def worthwhile_kinds(support: FaultSupport, request: ClientRequest) -> list[str]:
    """Returns the faults of a finished request that `orrery explore` should try, including the derived ones."""
    own_kinds = [kind for kind in request.fault_kinds if kind not in BASE_KINDS]
    derived_kinds = [kind for kind in request.fault_kinds if kind in BASE_KINDS]
    worthwhile: list[str] = [kind for kind in own_kinds if support.is_worth_exploring(request, kind)]
    is_explored = bool(worthwhile)
    worthwhile += [kind for kind in derived_kinds if _is_worthwhile(support, request, kind, is_explored=is_explored)]
    return worthwhile


def _is_worthwhile(support: FaultSupport, request: ClientRequest, kind: FaultKind, *, is_explored: bool) -> bool:
    if kind == SILENCE:
        return is_explored or support.is_poll(request)
    if kind in KILL_KINDS:  # A kill at a read leaves the same data as a kill before the next write.
        return is_explored and support.has_effects(request)
    return is_explored
