"""Benchmarks the storage engines' data structures: `python -m bench.structures`. Times are CPU time.

Compares the hit cost and hit ratio of `ClockCache` and an LRU (an OrderedDict) under four workloads: uniform, Zipf,
Zipf with scans, and Zipf with a moving hot set. Also compares `LruCache` with `LfuCache`, and `RankedKeys` with
`SkipList`.
"""

import random
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from itertools import accumulate

from structures.blocked_bloom import BlockedBloom, BlockedBloomBuilder
from structures.clock_cache import ClockCache
from structures.lfu_cache import LfuCache
from structures.lru_cache import LruCache
from structures.ranked_keys import RankedKeys
from structures.skip_list import SkipList

KEY_COUNT = 20_000
CAPACITY = 4_000
LOOKUPS = 150_000
RANKED_KEYS = 50_000


class Item:
    __slots__ = ("used",)

    def __init__(self) -> None:
        self.used = False


def report(name: str, count: int, work: Callable[[], object]) -> None:
    best_s = float("inf")
    for _ in range(3):
        started_s = time.process_time()
        work()
        best_s = min(best_s, time.process_time() - started_s)
    print(f"{name:40} {count / best_s:14,.0f} /s {best_s / count * 1e9:8.0f} ns per call", flush=True)


def bloom() -> None:
    source = random.Random(1)
    keys = 200_000
    hashes = [source.getrandbits(64) for _ in range(keys)]
    others = [source.getrandbits(64) for _ in range(keys)]
    for bits_per_key in (8, 10, 12, 16):
        builder = BlockedBloomBuilder(keys, bits_per_key)
        builder.add(hashes)
        filter_ = BlockedBloom(builder.encode())
        false_positives = sum(map(filter_.may_contain, others))
        print(f"bloom, {bits_per_key} bits per key: {false_positives / keys:.2%} false positives")

    def add() -> None:
        BlockedBloomBuilder(keys, 12).add(hashes)

    def look_up() -> None:
        for value in others:
            filter_.may_contain(value)

    report("bloom add", keys, add)
    report("bloom lookup", keys, look_up)


def zipf(source: random.Random, count: int) -> list[int]:
    weights = list(accumulate(1 / (rank + 1) ** 0.99 for rank in range(KEY_COUNT)))
    keys = list(range(KEY_COUNT))
    source.shuffle(keys)
    return source.choices(keys, cum_weights=weights, k=count)


def workloads() -> Iterator[tuple[str, list[int]]]:
    source = random.Random(2)
    yield "uniform", source.choices(range(KEY_COUNT), k=LOOKUPS)
    plain = zipf(source, LOOKUPS)
    yield "zipf", plain
    mixed: list[int] = []
    for start in range(0, LOOKUPS, 10_000):
        mixed += plain[start : start + 10_000]
        first = source.randrange(KEY_COUNT - 3000)
        mixed += range(first, first + 3000)
    yield "zipf with scans", mixed
    yield (
        "zipf, moving hot set",
        [*zipf(source, LOOKUPS // 3), *zipf(source, LOOKUPS // 3), *zipf(source, LOOKUPS // 3)],
    )


def lru(keys: list[int]) -> int:
    cache: OrderedDict[int, Item] = OrderedDict()
    hits = 0
    for key in keys:
        item = cache.get(key)
        if item is None:
            cache[key] = Item()
            if len(cache) > CAPACITY:
                cache.popitem(last=False)
        else:
            cache.move_to_end(key)
            hits += 1
    return hits


def clock(keys: list[int]) -> int:
    cache: ClockCache[Item] = ClockCache(CAPACITY)
    slots = cache.new_slots(KEY_COUNT)
    items = slots.items
    hits = 0
    for key in keys:
        item = items[key]
        if item is None:
            cache.put(slots, key, Item(), 1)
        else:
            item.used = True
            hits += 1
    return hits


def compare_caches() -> None:
    print("\n| workload | cache | hit ratio | ns per lookup |\n|---|---|--:|--:|")
    for name, keys in workloads():
        for cache in (LruCache[int, int](CAPACITY), LfuCache[int, int](CAPACITY)):
            hits = 0
            started_s = time.process_time()
            for key in keys:
                if cache.get(key) is None:
                    cache.put(key, key, 1)
                else:
                    hits += 1
            cost_ns = (time.process_time() - started_s) / len(keys) * 1e9
            print(f"| {name} | {type(cache).__name__} | {hits / len(keys):.1%} | {cost_ns:,.0f} |")


def compare_ranked_sets() -> None:
    print(f"\n| {RANKED_KEYS:,} keys, ns per call | add | rank | range of 10 | remove |\n|---|--:|--:|--:|--:|")
    source = random.Random(4)
    ranks = source.sample(range(RANKED_KEYS - 10), RANKED_KEYS - 10)
    keys = [(source.randbytes(16),) for _ in range(RANKED_KEYS)]
    ranges = [(rank, rank + 10) for rank in ranks]
    for ranked in (RankedKeys([]), SkipList([], source.random)):
        costs = []
        for method, calls in (("add", keys), ("rank", keys), ("slice_by_rank", ranges), ("remove", keys)):
            operation = getattr(ranked, method)
            started_s = time.process_time()
            for arguments in calls:
                operation(*arguments)
            costs.append(f"{(time.process_time() - started_s) / len(calls) * 1e9:,.0f}")
        print(f"| {type(ranked).__name__} | {' | '.join(costs)} |")


def main() -> None:
    bloom()
    for name, keys in workloads():
        print(f"{name}: LRU hit ratio {lru(keys) / len(keys):.1%}, CLOCK {clock(keys) / len(keys):.1%}")
        report(f"  LRU, {name}", len(keys), lambda keys=keys: lru(keys))  # type: ignore[misc]
        report(f"  CLOCK, {name}", len(keys), lambda keys=keys: clock(keys))  # type: ignore[misc]
    hot = random.Random(3).choices(range(CAPACITY), k=LOOKUPS)
    report("LRU, hits only", LOOKUPS, lambda: lru(hot))
    report("CLOCK, hits only", LOOKUPS, lambda: clock(hot))
    compare_caches()
    compare_ranked_sets()


if __name__ == "__main__":
    main()
