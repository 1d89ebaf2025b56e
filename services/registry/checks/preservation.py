"""Self-preservation: when very many checks fail at once, the observer is more likely at fault than the targets.

Netflix's Eureka stops evicting when renewals fall below a share of the expected number, but stays in that mode until an
operator intervenes. Here, a budget limits the transitions to critical that are accepted within a window:

- Up to `count_min` transitions, or `share_max` of the checks that were healthy at the start of the window, whichever is
  more, are accepted immediately. This covers one of two instances, or a rack. A process that finds most targets
  unresponsive has probably lost the network itself.
- Further transitions are suppressed, and the check keeps its state. A check that recovers frees budget
  for the check that has been suppressed longest.
- A failure that lasts for all of `window_s` is accepted, so the real loss of half a cluster is eventually reported.

Only unresponsive targets count. Reports from clients and operators are always accepted, as are error responses, refused
connections and expired TTLs, which kv measures rather than a single observer.

Nodes have a separate budget over all nodes, not only those whose checks this process owns: every process sees all node
failures, and one that sees most others fail is probably partitioned. Instance checks are counted over those that this
process owns, which are a uniform sample.
"""

from dataclasses import dataclass

from services.registry.checks.metrics import CheckCounters

RELEASE_BATCH_MAX = 1000
"""Maximum number of suppressed failing checks whose suppression is lifted per event-loop iteration."""


@dataclass(frozen=True, slots=True)
class FailureBudget:
    """The limit on how many health checks may become critical within a time window."""

    share_max: float = 0.5
    count_min: int = 10
    window_s: float = 60.0

    def __post_init__(self) -> None:
        if not 0.0 <= self.share_max <= 1.0 or self.count_min < 1 or self.window_s <= 0.0:
            raise ValueError("an allowance needs a share of 0 to 1, a count of at least 1 and a window above 0")

    def allowed_failure_count(self, population: int) -> int:
        """Returns how many of `population` previously healthy checks may become critical within the window."""
        return max(self.count_min, int(self.share_max * population))


class FailureWindow:
    """Tracks which failing checks were allowed to become critical in a time window. Times are in seconds."""

    def __init__(self, allowance: FailureBudget) -> None:
        self._budget = allowance
        self._accepted: dict[str, float] = {}
        """The time at which each failing check was allowed to become critical, by check key, oldest first."""
        self._suppressed: dict[str, float] = {}
        """The time since which each failing check has been suppressed, by check key, oldest first."""

    @property
    def suppressed_count(self) -> int:
        return len(self._suppressed)

    def is_failure_accepted(self, key: str) -> bool:
        return key in self._accepted

    def suppressed_keys(self) -> list[str]:
        """Returns the keys of the suppressed checks, oldest first."""
        return list(self._suppressed)

    def is_suppressed(self, key: str) -> bool:
        return key in self._suppressed

    def may_become_critical(self, key: str, healthy: int, now_s: float) -> bool:
        """Returns whether a failing check may become critical. If not, it is recorded as suppressed.

        `healthy` is the number of checks that are neither critical nor accepted as failing, including this one.
        Repeating the call for an accepted check uses no budget.
        """
        self._expire_accepted_failures(now_s)
        if key in self._accepted:
            return True
        since_s = self._suppressed.get(key)
        if since_s is not None and now_s - since_s >= self._budget.window_s:
            del self._suppressed[key]
            return True
        remaining = self._remaining_budget(healthy)
        # Checks that are already suppressed have priority over a new failure.
        reserved = len(self._suppressed) if since_s is None else 0
        if remaining <= reserved:
            self._suppressed.setdefault(key, now_s)
            return False
        self._suppressed.pop(key, None)
        self._accepted[key] = now_s
        return True

    def record_recovery(self, key: str) -> bool:
        """Forgets a check that passes, was removed, or has another owner. Returns whether it was suppressed. O(1)."""
        self._accepted.pop(key, None)
        return self._suppressed.pop(key, None) is not None

    def stop_suppressing(self, key: str) -> None:
        """Removes a check from those whose failure is being suppressed, because it is already stored as critical."""
        self._suppressed.pop(key, None)

    def checks_to_unsuppress(self, healthy: int, now_s: float, limit: int) -> list[str]:
        """Returns up to `limit` checks whose failure was suppressed and that may now become critical, oldest first."""
        self._expire_accepted_failures(now_s)
        remaining = max(0, self._remaining_budget(healthy))
        ready: list[str] = []
        for position, (key, since_s) in enumerate(self._suppressed.items()):
            if len(ready) >= limit:
                break
            is_within_window = now_s - since_s < self._budget.window_s
            if position >= remaining and is_within_window:
                break
            ready.append(key)
        return ready

    def _remaining_budget(self, healthy: int) -> int:
        accepted_count = len(self._accepted)
        return self._budget.allowed_failure_count(healthy + accepted_count) - accepted_count

    def _expire_accepted_failures(self, now_s: float) -> None:
        # Times are monotonic, so the oldest entries come first.
        limit_s = now_s - self._budget.window_s
        while self._accepted:
            key = next(iter(self._accepted))
            if self._accepted[key] > limit_s:
                return
            del self._accepted[key]


class _CheckPopulation:
    """Health checks that share a failure budget. An accepted failure counts even before it is stored in kv."""

    def __init__(self, allowance: FailureBudget) -> None:
        self.window = FailureWindow(allowance)
        self._is_stored_critical: dict[str, bool] = {}
        """Whether each check of this population is critical in kv, by check key."""
        self._failing: dict[str, None] = {}
        """The checks that are critical, including those whose failure is allowed but not yet stored."""

    def __contains__(self, key: str) -> bool:
        return key in self._is_stored_critical

    @property
    def healthy_count(self) -> int:
        return len(self._is_stored_critical) - len(self._failing)

    def record_state(self, key: str, *, critical: bool) -> None:
        self._is_stored_critical[key] = critical
        if critical:
            self.window.stop_suppressing(key)
        self._update_failing(key)

    def remove(self, key: str) -> None:
        self._is_stored_critical.pop(key, None)
        self._failing.pop(key, None)
        self.window.record_recovery(key)

    def record_recovery(self, key: str) -> None:
        self.window.record_recovery(key)
        self._update_failing(key)

    def try_admit_critical(self, key: str, now_s: float) -> bool:
        is_accepted = self.window.may_become_critical(key, self.healthy_count, now_s)
        self._update_failing(key)
        return is_accepted

    def checks_to_unsuppress(self, now_s: float) -> list[str]:
        if not self.window.suppressed_count:
            return []
        return self.window.checks_to_unsuppress(self.healthy_count, now_s, RELEASE_BATCH_MAX)

    def _update_failing(self, key: str) -> None:
        if key not in self._is_stored_critical:
            self._failing.pop(key, None)
        elif self._is_stored_critical[key] or self.window.is_failure_accepted(key):
            self._failing[key] = None
        else:
            self._failing.pop(key, None)


class MassFailureGuard:
    """Limits how many checks become critical at once, with separate budgets for instances and for nodes."""

    def __init__(self, checks: FailureBudget, nodes: FailureBudget, counters: CheckCounters) -> None:
        self._counters = counters
        self._checks = _CheckPopulation(checks)
        """The health checks that this process owns and that belong to service instances."""
        self._nodes = _CheckPopulation(nodes)
        """The node health checks of all members, whichever process runs them."""
        self._own_nodes: dict[str, None] = {}
        """The keys of the node health checks that this process owns."""

    @property
    def suppressed_count(self) -> int:
        """The number of this process's failing checks that are currently kept from becoming critical."""
        nodes = sum(key in self._own_nodes for key in self._nodes.window.suppressed_keys())
        return self._checks.window.suppressed_count + nodes

    def record_check_state(self, key: str, *, critical: bool) -> None:
        self._checks.record_state(key, critical=critical)

    def record_node_state(self, key: str, *, critical: bool, own: bool) -> None:
        self._nodes.record_state(key, critical=critical)
        if own:
            self._own_nodes[key] = None
        else:
            self._own_nodes.pop(key, None)

    def remove_check(self, key: str) -> None:
        self._checks.remove(key)

    def remove_node(self, key: str) -> None:
        self._nodes.remove(key)
        self._own_nodes.pop(key, None)

    def record_recovery(self, key: str) -> None:
        population = self._nodes if key in self._nodes else self._checks
        population.record_recovery(key)

    def may_become_critical(self, key: str, now_s: float) -> bool:
        """Returns whether a failing check may become critical now. If not, it is recorded as suppressed."""
        population = self._nodes if key in self._nodes else self._checks
        was_suppressed = population.window.is_suppressed(key)
        is_accepted = population.try_admit_critical(key, now_s)
        is_newly_suppressed = not is_accepted and not was_suppressed
        is_owned = population is self._checks or key in self._own_nodes
        if is_newly_suppressed and is_owned:
            self._counters.held_back += 1
        return is_accepted

    def checks_to_unsuppress(self, now_s: float) -> list[str]:
        """Returns this process's failing checks that were kept from becoming critical but may do so now or soon."""
        nodes = [key for key in self._nodes.checks_to_unsuppress(now_s) if key in self._own_nodes]
        return [*nodes, *self._checks.checks_to_unsuppress(now_s)]
