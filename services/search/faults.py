"""The state behind the request faults `partial` and `stale`. `api/faults.py` declares the faults."""

from dataclasses import dataclass, field
from typing import Any

from cluster.pipeline.faults.rule import FaultKind
from services.search.errors import SearchError

REJECTED = "rejected_execution_exception"


def rejected_execution(pool: str) -> SearchError:
    """Returns the error of a thread pool whose queue is full."""
    executor = f"OpenSearchThreadPoolExecutor[name = orrery/{pool}]"
    return SearchError(REJECTED, f"rejected execution of TimedRunnable on {executor}", 429)


@dataclass(slots=True)
class CallFaults:
    """A request's fault and the facts for its hints. A request has one only while the pipeline has an injector."""

    kind: FaultKind | None
    effective_kinds: set[FaultKind] = field(default_factory=set)
    """The faults, among `partial` and `stale`, that have changed the result or could have."""
    has_generated_ids: bool = False
    result: Any = None
    """The response of an applied bulk request."""
    has_timeout: bool = False

    def offer(self, kind: FaultKind) -> bool:
        """Records that a fault can have an effect at this point, and returns whether the request has that fault."""
        self.effective_kinds.add(kind)
        return self.kind == kind
