"""Load balancers, which choose the endpoint for each call. They use no I/O or clock; randomness is injected.

`RoundRobin` and `LeastRequest` spread calls. `RingHash` provides affinity by key, and `StickyBalancer` by caller.
"""

import struct
from bisect import bisect_right
from collections.abc import Collection, Sequence
from hashlib import blake2b
from heapq import heapify, heappop, heappush, heapreplace
from itertools import accumulate
from math import ceil
from typing import Generic, Protocol, TypeVar

from runtime import Randomness
from structures.hash_ring import POINTS, HashRing, ring_hash

RANDOM_BATCH_SIZE = 64
"""The number of random values fetched per system call, which costs more than the rest of a pick."""
_RANDOM_INTEGERS = struct.Struct(f"<{RANDOM_BATCH_SIZE}Q")
_UNIT = 2.0**-53
ScheduleEntry = tuple[int, float, int, int]
"""A weighted round-robin slot: round, time within the round, endpoint position, and pick number within the round.
Rounds keep the times small, so that equal quotients remain equal floats and ties are detected.
"""
POINTS_PER_TARGET_MAX = 16 * POINTS
"""The maximum hash ring points per endpoint. A weight above 16 counts as 16, to save memory and time."""
POINTS_PER_RING_MAX = 1 << 16
"""The maximum number of points on a hash ring. Each endpoint gets fewer points to stay within it."""
POINTS_MIN = 4


class BalancerTarget:
    """An endpoint as seen by balancers. The caller maintains `in_flight`."""

    def __init__(self, address: str, weight: int = 1) -> None:
        self.address = address
        self.weight = self.base_weight = weight
        """The endpoint's weight, at least 1. Slow start lowers `weight`; hash rings use the full `base_weight`."""
        self.in_flight = 0
        """This process's calls in flight to the endpoint."""
        self.is_usable = True

    def __repr__(self) -> str:
        return f"<Target {self.address} weight {self.weight}, {self.in_flight} in flight>"


TargetT = TypeVar("TargetT", bound=BalancerTarget)


class Balancer(Protocol[TargetT]):
    """Chooses the endpoint of each call."""

    @property
    def has_key_affinity(self) -> bool:
        """Whether the balancer routes calls with the same key to the same endpoint."""

    def update(self, targets: Sequence[TargetT], usable: Sequence[TargetT]) -> None:
        """Replaces the endpoints and their usable subset, after a change to either or to the weights.

        Both sequences have the same, stable order.
        """

    def pick(self, key: bytes | None, tried: Collection[BalancerTarget], in_flight: int) -> TargetT | None:
        """Returns a usable endpoint that is not in `tried`, or None.

        `key` is the affinity key. `in_flight` is the number of calls on all endpoints.
        """


def random_floats(random: Randomness) -> list[float]:
    """Returns RANDOM_BATCH_SIZE floats in [0, 1), with 53 random bits each."""
    integers = _RANDOM_INTEGERS.unpack(random.bytes(_RANDOM_INTEGERS.size))
    return [(integer >> 11) * _UNIT for integer in integers]  # The shift keeps 53 of the 64 bits.


class RoundRobin(Generic[TargetT]):
    """Weighted round robin.

    With weights it uses earliest deadline first, as Envoy does. An endpoint of weight w is due at times 0.5/w, 1.5/w,
    2.5/w and so on. In each round, every endpoint is picked exactly w times, evenly spread: weights 5, 1, 1 give a a a
    b c a a. nginx's smooth weighted round robin gives the same counts, but scans all endpoints for each pick.

    It starts at a random endpoint, so that processes that start together do not call the same ones.

    Pick: O(1) with equal weights, otherwise O(log n), plus O(tried). Update: O(n).
    """

    has_key_affinity = False

    def __init__(self, random: Randomness) -> None:
        self._random = random
        self._targets: list[TargetT] = []
        self._next = 0
        self._deadline_heap: list[ScheduleEntry] | None = None
        """The heap of endpoints for earliest-deadline-first weighted selection, or None if all weights are equal."""

    def update(self, targets: Sequence[TargetT], usable: Sequence[TargetT]) -> None:
        self._targets = list(usable)
        if not usable:
            self._deadline_heap = None
            return
        self._next = self._random.integer(0, len(usable))
        if all(target.weight == usable[0].weight for target in usable):
            self._deadline_heap = None
            return
        # Break ties in a random order, so that processes do not all prefer the same target.
        start = self._next
        self._targets = [*usable[start:], *usable[:start]]
        self._deadline_heap = [(0, 0.5 / target.weight, position, 1) for position, target in enumerate(self._targets)]
        heapify(self._deadline_heap)
        for _ in range(self._random.integer(0, len(usable))):
            self._advance_schedule(self._deadline_heap)

    def pick(self, key: bytes | None, tried: Collection[BalancerTarget], in_flight: int) -> TargetT | None:
        targets = self._targets
        if self._deadline_heap is not None:
            return self._pick_earliest_deadline(self._deadline_heap, tried)
        for _ in range(len(tried) + 1):
            if not targets:
                return None
            index = self._next
            if index >= len(targets):
                index = 0
            self._next = index + 1
            target = targets[index]
            if target not in tried:
                return target
        # Rare: `tried` has unusable targets, or one was visited twice. Fall back to a full scan.
        return next((target for target in targets if target not in tried), None)

    def _pick_earliest_deadline(
        self, schedule: list[ScheduleEntry], tried: Collection[BalancerTarget]
    ) -> TargetT | None:
        if not tried:
            return self._targets[self._advance_schedule(schedule)]
        skipped: list[ScheduleEntry] = []
        try:
            while schedule:
                _, _, position, _ = schedule[0]
                if self._targets[position] not in tried:
                    return self._targets[self._advance_schedule(schedule)]
                # It keeps its deadline: being tried by this call is no reason to skip it for the next.
                skipped.append(heappop(schedule))
            return None
        finally:
            for entry in skipped:
                heappush(schedule, entry)

    def _advance_schedule(self, schedule: list[ScheduleEntry]) -> int:
        """Reschedules the endpoint with the earliest deadline in the heap `schedule`, and returns its index."""
        round_number, _, position, number = schedule[0]
        weight = self._targets[position].weight
        if number == weight:
            heapreplace(schedule, (round_number + 1, 0.5 / weight, position, 1))
        else:
            heapreplace(schedule, (round_number, (number + 0.5) / weight, position, number + 1))
        return position


class LeastRequest(Generic[TargetT]):
    """Picks the less loaded of two random endpoints.

    Two choices are nearly as good as comparing all: the busiest of n endpoints exceeds the mean by log log n instead of
    log n / log log n (Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing", IEEE TPDS 2001). They also
    prevent all clients from herding onto the one idle endpoint.

    With weights, both are sampled in proportion to weight, and calls in flight are divided by weight. The first wins a
    tie, so idle endpoints receive calls in proportion to their weights.

    Only this process's calls count. Pick: O(1) with equal weights, otherwise O(log n); O(n) on a retry. Update: O(n).
    """

    has_key_affinity = False

    def __init__(self, random: Randomness) -> None:
        self._random = random
        self._draws: list[float] = []
        self._targets: list[TargetT] = []
        self._cumulative_weights: list[int] | None = None
        """Cumulative weights, or None if all weights are equal."""

    def update(self, targets: Sequence[TargetT], usable: Sequence[TargetT]) -> None:
        self._targets = list(usable)
        is_even = all(target.weight == usable[0].weight for target in usable)
        self._cumulative_weights = None if is_even else list(accumulate(target.weight for target in usable))

    def pick(self, key: bytes | None, tried: Collection[BalancerTarget], in_flight: int) -> TargetT | None:
        targets = self._targets
        if tried:
            targets = [target for target in targets if target not in tried]
            if not targets:
                return None
        count = len(targets)
        if count < 2:
            return targets[0] if targets else None
        if not self._draws:
            self._draws = random_floats(self._random)
        if self._cumulative_weights is not None:
            ends = self._cumulative_weights
            if tried:
                ends = list(accumulate(target.weight for target in targets))
            return self._pick_weighted(targets, ends)
        # Random numbers are expensive, so the fractional part of one also selects the second endpoint.
        drawn = self._draws.pop() * count
        first = int(drawn)
        second = int((drawn - first) * (count - 1))
        if second >= first:
            second += 1
        one = targets[first]
        other = targets[second]
        return one if one.in_flight <= other.in_flight else other

    def _pick_weighted(self, targets: Sequence[TargetT], ends: Sequence[int]) -> TargetT:
        """Returns the less loaded of two distinct endpoints, each sampled in proportion to its weight.

        `ends` are the cumulative weights: each endpoint owns the interval of its weight's length before its end.
        """
        total = ends[-1]
        drawn = self._draws.pop() * total
        first = bisect_right(ends, drawn)
        one = targets[first]
        weight = one.weight
        start = ends[first] - weight
        # The position within the first endpoint's interval is uniform in [0, 1), so it selects the second.
        fraction = (drawn - start) / weight
        drawn = fraction * (total - weight)
        if drawn >= start:  # Skip the first endpoint's interval.
            drawn += weight
        second = bisect_right(ends, drawn)
        if second == first or second == len(targets):
            # A rounding error at an interval boundary.
            second = first - 1 if first else 1
        other = targets[second]
        return one if one.in_flight * other.weight <= other.in_flight * weight else other


class RingHash(Generic[TargetT]):
    """Consistent hashing: calls with the same key go to the same endpoint, which keeps its caches effective.

    An unusable endpoint keeps its points. Its keys move to the next endpoints on the ring and return when it recovers;
    no other key moves. With `load_max`, an overloaded endpoint passes on new calls in the same way.

    Pick: usually O(log points). Update: O(points) for each endpoint that is added, removed or reweighted.
    """

    has_key_affinity = True

    def __init__(self, random: Randomness, load_max: float | None = None) -> None:
        """Creates a ring. `load_max` bounds an endpoint's calls in flight as a multiple of its share; None is
        unbounded.

        Raises ValueError if it is 1 or less, because no key could then stay on its endpoint.
        """
        if load_max is not None and load_max <= 1.0:
            raise ValueError("load_max is a multiple of the mean load and must be above 1")
        self._random = random
        self._draws: list[float] = []
        self._load_max = load_max
        self._ring = HashRing()
        self._targets: dict[str, TargetT] = {}
        self._usable: list[TargetT] = []
        self._usable_weight = 0

    def update(self, targets: Sequence[TargetT], usable: Sequence[TargetT]) -> None:
        self._targets = {target.address: target for target in targets}
        self._usable = list(usable)
        self._usable_weight = sum(target.weight for target in usable)
        points_per_weight = _points_per_weight(len(targets))
        points_by_address = {
            target.address: min(POINTS_PER_TARGET_MAX, target.base_weight * points_per_weight) for target in targets
        }
        ring = self._ring
        if points_by_address == ring.nodes:
            return
        changed = [address for address, points in points_by_address.items() if ring.nodes.get(address) != points]
        gone = [address for address in ring.nodes if address not in points_by_address]
        incremental_changes_max = max(4, len(points_by_address) // 8)
        if len(changed) + len(gone) > incremental_changes_max:
            self._ring = HashRing(points_by_address)
            return
        for address in gone:
            ring.remove(address)
        for address in changed:
            ring.set_node(address, points_by_address[address])

    def pick(self, key: bytes | None, tried: Collection[BalancerTarget], in_flight: int) -> TargetT | None:
        if not self._usable:
            return None
        position = ring_hash(key) if key is not None else self._random_ring_position()
        target = self._targets[self._ring.lookup(position)]
        is_eligible = target.is_usable and target not in tried
        if is_eligible and (self._load_max is None or self._has_capacity(target, in_flight)):
            return target
        overloaded: TargetT | None = None
        for address in self._ring.iter_nodes_from(position):
            target = self._targets[address]
            if target.is_usable and target not in tried:
                if self._has_capacity(target, in_flight):
                    return target
                overloaded = overloaded or target
        # The usable targets always have capacity in total, but the untried ones may all be full.
        return overloaded

    def _random_ring_position(self) -> int:
        if not self._draws:
            self._draws = random_floats(self._random)
        return int(self._draws.pop() * (1 << 64))

    def _has_capacity(self, target: TargetT, in_flight: int) -> bool:
        if self._load_max is None:
            return True
        total_in_flight = in_flight + 1  # The count includes the call being placed.
        in_flight_max = ceil(self._load_max * total_in_flight * target.weight / self._usable_weight)
        return target.in_flight < in_flight_max


class StickyBalancer(Generic[TargetT]):
    """Session affinity: routes a caller to its previous endpoint by a token, such as a cookie.

    The token is the call's key. The call goes to the token's endpoint if that is usable and not yet tried. Otherwise a
    fallback balancer chooses, and the caller receives the new endpoint's token.

    Pick: O(1), or the cost of the fallback. Update: O(n).
    """

    has_key_affinity = True

    def __init__(self, others: Balancer[TargetT], secret: bytes = b"") -> None:
        """Creates a balancer that uses `others` for requests without a valid affinity token. Processes with the same
        `secret` (at most 64 bytes) issue and accept the same tokens, which do not reveal addresses.
        """
        self._fallback = others
        self._secret = secret
        self._targets: dict[bytes, TargetT] = {}

    def token(self, target: TargetT) -> bytes:
        """Returns the endpoint's affinity token: 16 hexadecimal digits."""
        return blake2b(target.address.encode(), key=self._secret, digest_size=8).hexdigest().encode()

    def update(self, targets: Sequence[TargetT], usable: Sequence[TargetT]) -> None:
        self._targets = {self.token(target): target for target in usable}
        self._fallback.update(targets, usable)

    def pick(self, key: bytes | None, tried: Collection[BalancerTarget], in_flight: int) -> TargetT | None:
        target = None if key is None else self._targets.get(key)
        if target is not None and target not in tried:
            return target
        return self._fallback.pick(None, tried, in_flight)


def _points_per_weight(targets: int) -> int:
    """Returns the ring points per unit of weight for `targets` endpoints. Only very large rings get fewer."""
    points = POINTS
    while points > POINTS_MIN and points * targets > POINTS_PER_RING_MAX:
        points //= 2
    return points
