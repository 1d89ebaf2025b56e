"""A bulkhead: a concurrency limit with a fair queue, whose timeout shortens while the queue does not drain.

| a call | result |
|---|---|
| arrives while fewer than `running_max` run | it runs |
| arrives while its flow has as many queued calls as there are free slots | it is rejected |
| arrives when its flow's queue was empty within the last `patience_s` | it waits for at most `patience_s` |
| arrives otherwise | it waits for at most `standing_s` |
| is queued, and a running call ends | flows are served round-robin, each in FIFO order |
| is queued, and times out | its owner removes and rejects it |

A queue that drains regularly absorbs bursts. A standing queue only adds latency, so it is kept short. This is
Facebook's adaptation of CoDel (RFC 8289) to requests, with the same timeouts: Maurer, "Fail at Scale", ACM Queue 13(8),
2015.

A flow is a unit of fairness, such as one client's calls. Each has its own queue, as in RFC 8290, and runs as many calls
per round as its weight. One flow can fill half of the slots, and the next half of the rest, so there is always capacity
for others (Choudhury and Hahne, "Dynamic Queue Length Thresholds", 1998).
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import Annotated, Generic, TypeVar

import msgspec
from msgspec import Meta

CallT = TypeVar("CallT", bound=Hashable)


class BulkheadOptions(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The concurrency limit for a service."""

    running_max: Annotated[int, Meta(ge=1)]
    """Maximum concurrent calls. Further calls are queued."""
    adapts: bool = False
    """Whether to adapt the concurrency limit to the observed latency, up to `running_max`."""
    waiting_max: Annotated[int, Meta(ge=0)] = 1000
    """Maximum queued calls. Further calls are rejected."""
    standing_s: Annotated[float, Meta(ge=0)] = 0.005
    """Maximum queueing time in seconds once the client's queue has stayed non-empty for `patience_s`."""
    patience_s: Annotated[float, Meta(ge=0)] = 0.1
    """The maximum queueing time in seconds. Once a queue stays non-empty this long, `standing_s` applies."""


class _FlowQueue(Generic[CallT]):
    """The queued calls of one flow (a client, for fair queuing), in FIFO order."""

    def __init__(self, weight: int, now_s: float) -> None:
        self.weight = weight
        self.turns_left = weight
        """The number of calls that the flow may still start in this round."""
        self.since_s = now_s
        """The time in seconds at which the flow's queue last became non-empty."""
        self.calls: OrderedDict[CallT, None] = OrderedDict()


class Bulkhead(Generic[CallT]):
    """Limits the calls to one service. O(1) for each call. Times are in seconds of one monotonic clock."""

    def __init__(self, options: BulkheadOptions) -> None:
        self._options = options
        self._flows: OrderedDict[Hashable, _FlowQueue[CallT]] = OrderedDict()
        """The queues of waiting calls by flow (the key that identifies a caller), in round-robin order."""
        self._flow_by_queued_call: dict[CallT, Hashable] = {}
        self.running: set[CallT] = set()
        self.running_max = options.running_max
        """The current concurrency limit, which callers may change."""

    @property
    def waiting_count(self) -> int:
        return len(self._flow_by_queued_call)

    def admit(self, call: CallT, now_s: float, flow: Hashable = None, weight: int = 1) -> float | None:
        """Returns 0.0 if the call runs now, its maximum wait in seconds if it is queued, or None if it is rejected."""
        if len(self.running) < self.running_max and not self._flow_by_queued_call:
            self.running.add(call)
            return 0.0
        options = self._options
        queue = self._flows.get(flow)
        queued = 0 if queue is None else len(queue.calls)
        free_slots = options.waiting_max - len(self._flow_by_queued_call)
        if queued >= free_slots:
            return None
        if queue is None:
            queue = self._flows[flow] = _FlowQueue(weight, now_s)
        queue.calls[call] = None
        self._flow_by_queued_call[call] = flow
        was_recently_empty = now_s - queue.since_s <= options.patience_s
        return options.patience_s if was_recently_empty else options.standing_s

    def is_waiting(self, call: CallT) -> bool:
        return call in self._flow_by_queued_call

    def release(self, call: CallT) -> None:
        """Removes a finished or abandoned call. Idempotent. Call `start_next` afterwards."""
        self.running.discard(call)
        if call in self._flow_by_queued_call:
            flow = self._flow_by_queued_call.pop(call)
            queue = self._flows[flow]
            del queue.calls[call]
            if not queue.calls:
                del self._flows[flow]

    def start_next(self) -> CallT | None:
        """Starts and returns the next queued call. Returns None if none is queued or the bulkhead is full."""
        if not self._flow_by_queued_call or len(self.running) >= self.running_max:
            return None
        flow, queue = next(iter(self._flows.items()))
        call, _ = queue.calls.popitem(last=False)
        del self._flow_by_queued_call[call]
        self.running.add(call)
        queue.turns_left -= 1
        if not queue.calls:
            del self._flows[flow]
        elif not queue.turns_left:
            queue.turns_left = queue.weight
            self._flows.move_to_end(flow)
        return call
