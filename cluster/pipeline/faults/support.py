"""A protocol's declaration of the faults that it can inject."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from cluster.pipeline.faults.rule import DELAY, DROP_REQUEST, ERROR_AFTER, ERROR_KINDS, NETWORK_KINDS, FaultKind

if TYPE_CHECKING:
    from cluster.pipeline.core import ClientRequest, Operation

_REDUNDANT_FOR_READS = (DROP_REQUEST, ERROR_AFTER, DELAY)


class FaultSupport:
    """The faults of one protocol. It may offer only behavior that the original system can show.

    The methods must be cheap and must not raise. Those that take a request may use what the protocol has stored in it.
    """

    operations_without_resources: frozenset[str] = frozenset()
    """The names of the operations for which `has_resources` returns False by default."""

    def kinds(self, operation: "Operation") -> frozenset[FaultKind]:
        """Returns the faults that some requests of an operation can get. A rule for any other fault is rejected."""
        return NETWORK_KINDS | {kind for kind in ERROR_KINDS if self.error_codes(operation, kind)}

    def error_codes(self, operation: "Operation", kind: FaultKind) -> Sequence[str]:
        """Returns the names of the errors of `error` or `error-after`. The first is the default."""
        return ()

    def has_resources(self, operation: "Operation", kind: FaultKind) -> bool:
        """Returns False if no request of an operation has a resource at the time when it can get a fault."""
        return operation.name not in self.operations_without_resources

    def resource_error(self, operation: "Operation", kind: FaultKind, resource: str) -> str:
        """Returns the reason that no request can match a resource pattern other than `*`, or an empty string."""
        if self.has_resources(operation, kind):
            return ""
        return f"{operation.name} has no resource when it gets the fault {kind}; remove the resource from the rule"

    def applies(self, request: "ClientRequest", kind: FaultKind) -> bool:
        """Returns whether an admitted request can get one of its operation's faults. Only then does `#NTH` count it."""
        return True

    def error_applies(self, request: "ClientRequest", code: str) -> bool:
        """Returns whether a request can get one of its operation's errors. Its default is the first that it can get."""
        return True

    def applies_unnumbered(self, request: "ClientRequest", kind: FaultKind) -> bool:
        """Takes the place of `applies` for a rule without `#NTH` or a seed.

        The number of empty polls depends on timing, so they are not numbered, but can get the fault of such a rule.
        """
        return self.applies(request, kind)

    def is_worth_exploring(self, request: "ClientRequest", kind: FaultKind) -> bool:
        """Returns whether `orrery explore` should try a fault on a request that has finished without one.

        Handshakes and heartbeats are not worth it, nor is a fault that the client cannot distinguish from another one.
        """
        return self.has_effects(request) or kind not in _REDUNDANT_FOR_READS

    def has_effects(self, request: "ClientRequest") -> bool:
        """Returns whether a finished request is a write."""
        return request.operation.is_write if request.is_write is None else request.is_write

    def is_idempotent(self, request: "ClientRequest") -> bool:
        """Returns False if applying a request twice stores something else than applying it once, as INCR does."""
        return True

    def expiry_s(self, request: "ClientRequest") -> float:
        """Returns the TTL, lease or visibility timeout that a finished request has started, or 0."""
        return 0.0
