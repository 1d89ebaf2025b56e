"""Checks keys against the permissions that a command carries, because `apply` cannot read the user store."""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence

from cluster.pb.orrery.kv.v1.command_pb2 import WritableKeys
from services.kv import errors
from services.kv.mvcc.responses import Steps, WorkBudget


def check_writable(keys: Iterable[bytes], writable: WritableKeys) -> Steps[None]:
    """Raises RequestRejected unless all keys are writable."""
    is_allowed = _membership_test(writable.allowed)
    is_denied = _membership_test(writable.denied)
    effort = WorkBudget()
    for key in keys:
        if not is_allowed(key) or is_denied(key):
            raise errors.RequestRejected(errors.PERMISSION_DENIED)
        if effort.should_yield(1):
            yield


def _membership_test(ranges: Sequence[WritableKeys.Range]) -> Callable[[bytes], bool]:
    starts = [each.start for each in ranges]
    ends = [each.end for each in ranges]

    def contains(key: bytes) -> bool:
        at = bisect_right(starts, key) - 1
        return at >= 0 and (not ends[at] or key < ends[at])

    return contains
