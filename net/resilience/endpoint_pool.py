"""The endpoints of one service, and which of them are eligible for requests. No I/O, and protocol-independent.

| an endpoint is | when | until |
|---|---|---|
| unhealthy | service discovery reports it so | it reports otherwise |
| ill | its health checks fail | they succeed |
| ejected | requests to it fail | the ejection expires, or health checks succeed |
| away | connection attempts fail | one succeeds |

Requests go to:

 1. Endpoints in none of these states. If fewer than `panic_share` are healthy, the observer is probably at fault and
    those few would be overloaded, so all reachable endpoints are used (Envoy's "panic threshold").
 2. No endpoint yet, if none of those is connected but one is connecting.
 3. Any reachable endpoint, because a bad endpoint is better than none.

An endpoint of weight 0 receives requests only if all weights are 0.
"""

from collections.abc import Callable, Iterator
from enum import Enum
from typing import Generic, TypeVar

from net.resilience.balancers import Balancer, BalancerTarget
from net.resilience.endpoints import Endpoint, EndpointHealth, EndpointSet
from net.resilience.outliers import OutlierDetector, OutlierOptions, OutlierRecord

SLOW_START_SCALE = 100
"""The multiplier for all weights during slow start, so that fractional weights become integers."""
SLOW_START_SHARE_MIN = 0.1
"""Minimum fraction of its weight for an endpoint in slow start, so that it receives requests to warm up."""


class EndpointConnectivity(Enum):
    """The connection state of an endpoint."""

    NEW = "new"
    """No connection attempt has finished yet."""
    READY = "ready"
    """Connected, or requests connect on demand."""
    LOST = "lost"
    """The connection was lost and is being re-established."""
    AWAY = "away"
    """The last connection attempt failed and will be retried."""


class HealthCheckState:
    """An endpoint's health-check state, with thresholds so that one lost packet changes nothing.

    A new endpoint is assumed to be healthy, so that startup does not wait for the first check.
    """

    def __init__(self, *, failures: int = 3, successes: int = 2) -> None:
        self._failures = failures
        self._successes = successes
        self.is_healthy = True
        self.failed = 0
        """The number of consecutive failed health checks."""
        self.succeeded = 0
        """The number of consecutive successful health checks."""

    def record_check(self, *, is_good: bool) -> bool:
        """Records a check result. Returns whether the state changed."""
        if is_good:
            self.succeeded += 1
            self.failed = 0
        else:
            self.failed += 1
            self.succeeded = 0
        was_healthy = self.is_healthy
        if was_healthy:
            self.is_healthy = self.failed < self._failures
        else:
            self.is_healthy = self.succeeded >= self._successes
        return self.is_healthy is not was_healthy


class PooledEndpoint(BalancerTarget):
    """An endpoint with the state that determines whether it receives requests."""

    def __init__(self, endpoint: Endpoint, record: OutlierRecord, health: HealthCheckState | None = None) -> None:
        super().__init__(endpoint.address, max(1, endpoint.weight))
        self.endpoint = endpoint
        self.record = record
        """The outcomes of this endpoint's requests, which outlier detection evaluates."""
        self.health = health or HealthCheckState()
        """The health-check state. It stays healthy if there are no checks."""
        self.connectivity = EndpointConnectivity.READY
        self.slow_start_began_s = 0.0

    @property
    def state(self) -> str:
        """The endpoint's state: "unhealthy", "ill" (failing checks), "ejected", "away" (unreachable) or "well"."""
        if self.record.ejected_until_s is not None:
            return "ejected"
        if not self.health.is_healthy:
            return "ill"
        if self.endpoint.health is EndpointHealth.UNHEALTHY:
            return "unhealthy"
        return "away" if self.connectivity is EndpointConnectivity.AWAY else "well"

    @property
    def is_healthy(self) -> bool:
        """Whether the endpoint is not ejected, failing health checks or reported unhealthy."""
        record = self.record
        reported = self.endpoint.health
        return record.ejected_until_s is None and self.health.is_healthy and reported is not EndpointHealth.UNHEALTHY


_CONNECTING = (EndpointConnectivity.NEW, EndpointConnectivity.LOST)
PooledT = TypeVar("PooledT", bound=PooledEndpoint)


class EndpointPool(Generic[PooledT]):
    """Maintains the set of usable endpoints for a balancer. Callers pick from the balancer directly.

    Times are in seconds of one monotonic clock.
    """

    def __init__(
        self,
        make: Callable[[Endpoint, OutlierRecord], PooledT],
        balancer: Balancer[PooledT],
        outliers: OutlierOptions,
        now_s: float,
        *,
        panic_share: float = 0.5,
        slow_start_s: float = 0.0,
        connects_on_demand: bool = False,
    ) -> None:
        """Creates a pool. `make` is called for each new endpoint. With `connects_on_demand`, requests open the
        connections; if all endpoints are unreachable, a request tries any of them and so detects recovery.
        """
        self._make = make
        self.balancer = balancer
        self._panic_share = panic_share
        self._slow_start_s = slow_start_s
        self._slow_start_until_s = 0.0
        """The time at which the last slow start ends, or 0 once the weights have been recomputed after it."""
        self._connects_on_demand = connects_on_demand
        self.outliers = OutlierDetector(outliers, now_s)
        self.targets: dict[str, PooledT] = {}
        """All endpoints of the pool, by address."""
        self.is_panicking = False
        """Whether the pool is in panic mode, in which unhealthy endpoints also receive requests."""
        self.is_pending = False
        """Whether no endpoint is usable yet, but one is connecting."""

    def __iter__(self) -> Iterator[PooledT]:
        return iter(self.targets.values())

    def __len__(self) -> int:
        return len(self.targets)

    def __contains__(self, target: PooledT) -> bool:
        return self.targets.get(target.address) is target

    def get(self, address: str) -> PooledT | None:
        return self.targets.get(address)

    def replace_endpoints(self, endpoints: EndpointSet, now_s: float) -> list[PooledT]:
        """Replaces the endpoint set, keeping the state of endpoints that remain. Returns the removed endpoints."""
        previous = self.targets
        self.targets = {}
        # The initial endpoints skip slow start, because no others could take the load.
        began_s = now_s if previous else now_s - self._slow_start_s
        for endpoint in endpoints.endpoints:
            target = previous.pop(endpoint.address, None)
            was_unhealthy = target is not None and target.endpoint.health is EndpointHealth.UNHEALTHY
            if target is None:
                target = self._make(endpoint, self.outliers.track(endpoint.address))
                target.slow_start_began_s = began_s
            if endpoint.health is EndpointHealth.UNHEALTHY and not was_unhealthy:
                self._mark_unreachable(target)
            target.endpoint = endpoint
            self.targets[endpoint.address] = target
        for address, target in previous.items():
            self.outliers.untrack(address)
            target.is_usable = False
        self._slow_start_until_s = now_s + self._slow_start_s
        self.recompute_usable(now_s)
        return list(previous.values())

    def record_failure(self, target: PooledT, now_s: float) -> bool:
        """Records a failed request. Returns whether it ejected the endpoint. Callers count successes directly in the
        endpoint's `record`.
        """
        if target not in self:  # Removed endpoints are excluded from outlier detection.
            return False
        is_ejected = self.outliers.record_failure(target.record, now_s)
        if not is_ejected:
            return False
        target.health.succeeded = 0  # Only later health checks can end the ejection.
        self.recompute_usable(now_s)
        return True

    def on_health_check(self, address: str, successes: int, now_s: float, *, has_changed: bool) -> None:
        """Applies a health check result to an endpoint. `successes` consecutive passes end its ejection."""
        target = self.targets.get(address)
        if target is None:
            return
        if target.health.succeeded >= successes:
            was_ejected = self.outliers.end_ejection(target.record)
            has_changed = has_changed or was_ejected
        if has_changed:
            if target.health.is_healthy:
                self.begin_slow_start(target, now_s)
            else:
                self._mark_unreachable(target)
            self.recompute_usable(now_s)

    def sweep_outliers(self, now_s: float) -> bool:
        """Ends expired ejections and ejects endpoints with low success rates.

        Returns whether any ejection changed. Call it several times a second or, without slow start, when the next sweep
        of `outliers` is due.
        """
        has_changed = self.outliers.sweep(now_s)
        if has_changed or self._slow_start_until_s:
            self.recompute_usable(now_s)
        return has_changed

    def recompute_usable(self, now_s: float) -> None:
        """Recomputes the usable endpoints. It is O(n), so call it once after setting the `connectivity` of many."""
        targets = list(self)
        if self._slow_start_until_s <= now_s:
            self._slow_start_until_s = 0.0
        for target in targets:
            target.weight = target.base_weight = max(1, target.endpoint.weight)
            if self._slow_start_until_s:
                target.weight = _slow_start_weight(target.weight, now_s - target.slow_start_began_s, self._slow_start_s)
            target.is_usable = False
        usable = self._select_usable(targets)
        for target in usable:
            target.is_usable = True
        self.balancer.update(targets, usable)

    def _select_usable(self, targets: list[PooledT]) -> list[PooledT]:
        """Applies the rules at the top of this module, and updates `is_panicking` and `is_pending`."""
        weighted = [target for target in targets if target.endpoint.weight > 0] or targets
        healthy = [target for target in weighted if target.is_healthy]
        self.is_panicking = len(healthy) < self._panic_share * len(weighted)
        candidates = weighted if self.is_panicking else healthy
        ready = [target for target in candidates if target.connectivity is EndpointConnectivity.READY]
        self.is_pending = not ready and any(target.connectivity in _CONNECTING for target in candidates)
        if ready and self.balancer.has_key_affinity:
            # Calls wait for the connection, so that their keys do not move.
            ready_or_new = (EndpointConnectivity.READY, EndpointConnectivity.NEW)
            return [target for target in candidates if target.connectivity in ready_or_new]
        if ready or self.is_pending:
            return ready
        reachable = [target for target in targets if target.connectivity is EndpointConnectivity.READY]
        if not reachable and self._connects_on_demand:
            return targets
        return reachable

    def begin_slow_start(self, target: PooledT, now_s: float) -> None:
        target.slow_start_began_s = now_s
        self._slow_start_until_s = now_s + self._slow_start_s

    def _mark_unreachable(self, target: PooledT) -> None:
        """Marks an on-demand endpoint unreachable, so that panic mode does not send requests to a dead machine."""
        if self._connects_on_demand:
            target.connectivity = EndpointConnectivity.AWAY


def _slow_start_weight(weight: int, age_s: float, window_s: float) -> int:
    """Returns the slow-start weight, times `SLOW_START_SCALE`, of an endpoint added `age_s` ago. It grows linearly over
    `window_s` seconds while the endpoint's caches warm up.
    """
    share = 1.0 if age_s >= window_s else max(SLOW_START_SHARE_MIN, age_s / window_s)
    return max(1, round(weight * SLOW_START_SCALE * share))
