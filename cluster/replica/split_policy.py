"""The size and load statistics of a range shard, and the policy that decides when and where it splits."""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from cluster.replica.range_state import RangeState
from storage.lsm.engine import LsmEngine

LOAD_SAMPLES_MAX = 256
EXTRAPOLATED_SHARE_MAX = 0.25
SIDE_SHARE_MIN = 0.1
"""The minimum share of the size or load that each half must get. A shard with one dominant key does not split."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SplitPolicy:
    """The thresholds of automatic splits. Each leader applies them to its own shards."""

    size_bytes_max: int = 128 << 20
    requests_per_s_max: float = 2000.0
    """The request rate above which a shard is hot. It counts the requests in commands, and the leader's queries."""
    hot_intervals: int = 10
    """The number of consecutive intervals for which a shard must be hot before it splits."""
    interval_s: float = 1.0
    shards_max: int = 64
    """The number of shards at which automatic splits stop. Concurrent splits can exceed it slightly."""


class LoadTracker:
    """The request rate of one shard on this member, and its most recent routing keys."""

    def __init__(self) -> None:
        self.recent_keys: deque[bytes] = deque(maxlen=LOAD_SAMPLES_MAX)
        self.requests_per_s = 0.0
        """The request rate in the last interval."""
        self.hot_intervals = 0
        self._requests = 0

    def record(self, key: bytes) -> None:
        self._requests += 1
        self.recent_keys.append(key)

    def record_all(self, keys: Sequence[bytes]) -> None:
        self._requests += len(keys)
        self.recent_keys.extend(keys)

    def end_interval(self, elapsed_s: float, policy: SplitPolicy) -> None:
        self.requests_per_s = self._requests / max(elapsed_s, policy.interval_s)
        self._requests = 0
        if self.requests_per_s > policy.requests_per_s_max:
            self.hot_intervals += 1
        else:
            self.hot_intervals = 0


def sample_sizes(state: RangeState, engine: LsmEngine) -> list[tuple[bytes, int]]:
    """Returns routing keys of a shard, each with the approximate bytes that it represents.

    The engine's total size is no substitute, because both halves of a split keep all tables until a compaction.
    """
    samples = []
    for prefix in state.partitioned_prefixes:
        low, high = state.record_range(prefix)
        for key, size_bytes in engine.sample_keys(low, high):
            unprefixed = key[len(prefix) :]
            routing_key = unprefixed[: state.routing_key_bytes]
            samples.append((routing_key, size_bytes))
    return samples


class SizeEstimate:
    """The size of one shard's data. It is sampled only after large changes, because that traverses the memtables."""

    def __init__(self) -> None:
        self._high: bytes | None = None
        """The shard's upper bound at the last sampling. A split changes it."""
        self._engine_bytes = 0
        """The engine's total size at the last sampling."""
        self._sampled_bytes = 0

    def update(self, state: RangeState, engine: LsmEngine) -> int:
        """Returns the current estimate."""
        growth = engine.size_bytes - self._engine_bytes
        can_extrapolate = 0 <= growth <= self._sampled_bytes * EXTRAPOLATED_SHARE_MAX
        has_split = state.descriptor.high != self._high
        if has_split or not can_extrapolate:
            self._high = state.descriptor.high
            self._engine_bytes = engine.size_bytes
            growth = 0
            self._sampled_bytes = sum(size for _, size in sample_sizes(state, engine))
        return self._sampled_bytes + growth


def choose_split_key(state: RangeState, engine: LsmEngine, load: LoadTracker, policy: SplitPolicy) -> bytes | None:
    """Returns the key at which a large or hot shard should split, or None."""
    if engine.size_bytes > policy.size_bytes_max:
        samples = sample_sizes(state, engine)
        shard_bytes = sum(size for _, size in samples)
        if shard_bytes > policy.size_bytes_max:
            key = weighted_median(samples)
            if key:
                return key
    if load.hot_intervals >= policy.hot_intervals:
        return weighted_median((key, 1) for key in load.recent_keys)
    return None


def weighted_median(samples: Iterable[tuple[bytes, int]]) -> bytes | None:
    """Returns the key that divides the weights most evenly into those below it and the rest, or None if every key
    leaves less than SIDE_SHARE_MIN on one side.
    """
    ordered = sorted(samples)
    total = sum(weight for _, weight in ordered)
    best_key = None
    best_smaller_side = total * SIDE_SHARE_MIN
    below = 0
    previous = None
    for key, weight in ordered:
        smaller_side = min(below, total - below)
        if key != previous and smaller_side > best_smaller_side:
            best_key = key
            best_smaller_side = smaller_side
        below += weight
        previous = key
    return best_key
