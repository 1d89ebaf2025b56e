"""Tracks lease deadlines. It has no I/O, and the caller supplies the time.

Only the leader tracks deadlines. A new leader does not know when each lease was last renewed, so it grants the full
TTL again, or the remainder from the last checkpoint, plus a grace period. If many leases would then expire in the same
second, they are spread out so that the revocations do not overload the cluster.
"""

from collections.abc import Iterable
from math import ceil

from services.kv.mvcc.leases import Lease
from structures.deadline_heap import DeadlineHeap

EXPIRE_BATCH_MAX = 500
EXPIRE_RETRY_S = 3.0
"""The time in seconds after which a lease's expiry is proposed again if the lease still exists."""
CHECKPOINT_INTERVAL_S = 300.0
"""Seconds between lease checkpoints. Only leases with more than this time remaining are checkpointed."""
CHECKPOINT_BATCH_MAX = 1000
SPREAD_FROM_LEASES = 1000
"""The minimum number of leases at which a new leader spreads out their expiration deadlines."""
EXPIRATIONS_PER_SECOND = 750
"""Maximum number of leases that a new leader schedules to expire within the same second."""


class LeaseExpiry:
    """The expiration deadlines of all leases. `now_s` arguments are monotonic clock times in seconds."""

    def __init__(self) -> None:
        self.is_running = False
        self._deadlines: dict[int, float] = {}
        self._due: DeadlineHeap[int] = DeadlineHeap()
        """The time of each lease's next check: its deadline, or the time to retry revoking it."""
        self._checkpoints: DeadlineHeap[int] = DeadlineHeap()

    def start(self, leases: Iterable[Lease], now_s: float, grace_s: float) -> None:
        """Starts tracking the deadlines of all leases. Called when this member becomes the leader."""
        self.stop()
        self.is_running = True
        deadlines = []
        for lease in leases:
            ttl_s = lease.remaining_ttl_s or lease.ttl_s
            deadlines.append((now_s + grace_s + ttl_s, lease.id))
        deadlines.sort()
        must_spread = len(deadlines) >= SPREAD_FROM_LEASES
        # Fill windows of one second. The leases that exceed a window's limit are postponed to the next one.
        window_start_s = 0.0
        window_count = 0
        for deadline, lease_id in deadlines:
            if deadline >= window_start_s + 1:
                window_start_s = deadline
                window_count = 0
            window_count += 1
            if must_spread and window_count > EXPIRATIONS_PER_SECOND:
                window_start_s += 1
                window_count = 1
            self._set_deadline(lease_id, max(deadline, window_start_s), now_s)

    def stop(self) -> None:
        self.is_running = False
        self._deadlines.clear()
        self._due.clear()
        self._checkpoints.clear()

    def add_lease(self, lease: Lease, now_s: float) -> None:
        if self.is_running:
            self._set_deadline(lease.id, now_s + lease.ttl_s, now_s)

    def remove_lease(self, lease_id: int) -> None:
        self._deadlines.pop(lease_id, None)
        self._due.remove(lease_id)
        self._checkpoints.remove(lease_id)

    def renew(self, lease: Lease, now_s: float) -> None:
        """Resets a lease to its full TTL. The lease must not have expired."""
        assert not self.is_expired(lease.id, now_s)
        self._set_deadline(lease.id, now_s + lease.ttl_s, now_s)

    def is_expired(self, lease_id: int, now_s: float) -> bool:
        """Returns whether a lease has expired. Such a lease is about to be revoked and cannot be renewed."""
        deadline = self._deadlines.get(lease_id)
        return deadline is not None and deadline <= now_s

    def remaining_s(self, lease_id: int, now_s: float) -> float:
        """Returns a lease's remaining time, or 0 if it is expired or unknown."""
        return max(0.0, self._deadlines.get(lease_id, now_s) - now_s)

    def pop_expired(self, now_s: float) -> list[int]:
        """Returns expired leases to revoke. Each is returned again after EXPIRE_RETRY_S if it still exists."""
        expired = self._due.pop_due(now_s, EXPIRE_BATCH_MAX)
        for lease_id in expired:
            self._due.set(lease_id, now_s + EXPIRE_RETRY_S)
        return expired

    def pop_checkpoints(self, now_s: float) -> list[tuple[int, int]]:
        """Returns (ID, remaining seconds) of the leases that are due for a checkpoint."""
        checkpoints = []
        for lease_id in self._checkpoints.pop_due(now_s, CHECKPOINT_BATCH_MAX):
            remaining_s = self.remaining_s(lease_id, now_s)
            if remaining_s:
                checkpoints.append((lease_id, ceil(remaining_s)))
                self._schedule_checkpoint(lease_id, remaining_s, now_s)
        return checkpoints

    def extend_all(self, stalled_s: float) -> None:
        """Extends all leases by the duration of a stall, during which no client could renew them."""
        for lease_id, deadline in self._deadlines.items():
            self._deadlines[lease_id] = deadline + stalled_s
            self._due.set(lease_id, deadline + stalled_s)

    def shorten(self, lease_id: int, seconds: float, now_s: float) -> None:
        """Takes `seconds` off a lease's time. A checkpoint becomes due, so that a restart does not restore the time."""
        deadline = self._deadlines[lease_id] - seconds
        self._set_deadline(lease_id, deadline, now_s)
        self._checkpoints.set(lease_id, now_s)

    def has_due(self, now_s: float) -> bool:
        """Returns whether `pop_expired` or `pop_checkpoints` has work."""
        return self._due.has_due(now_s) or self._checkpoints.has_due(now_s)

    def _set_deadline(self, lease_id: int, deadline: float, now_s: float) -> None:
        self._deadlines[lease_id] = deadline
        self._due.set(lease_id, deadline)
        self._schedule_checkpoint(lease_id, deadline - now_s, now_s)

    def _schedule_checkpoint(self, lease_id: int, remaining_s: float, now_s: float) -> None:
        if remaining_s > CHECKPOINT_INTERVAL_S:
            self._checkpoints.set(lease_id, now_s + CHECKPOINT_INTERVAL_S)
        else:
            self._checkpoints.remove(lease_id)
