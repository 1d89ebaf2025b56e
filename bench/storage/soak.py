"""Soak test on real files, checked against a dict: `python -m bench.storage.soak btree|lsm [--keys N]`.

Runs random puts, deletes, range deletes, merges and batches on a million keys. Periodically holds a snapshot, flushes,
or reopens the engine. Ends with a full comparison and, for the B+tree, the engine's own verification.
"""

import argparse
import asyncio
import random
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from runtime.real import real_runtime
from storage.btree import BTreeEngine
from storage.btree.verify import verify
from storage.engine import Snapshot, WriteBatch
from storage.lsm import LsmEngine
from storage.merge_operators import AppendOperator

KEYS = 1_000_000
OPERATIONS = 3_000_000
VALUE_BYTES_MAX = 120
LARGE_EVERY = 5_000
LARGE_BYTES = 20_000
RANGE_KEYS_MAX = 300
BATCH = 100
CHECK_INTERVAL = 100_000
"""Operations between checks. A check compares reads, then flushes, reopens or takes a snapshot."""


def key(number: int) -> bytes:
    return number.to_bytes(8, "big")


class Soak:
    def __init__(self, engine: str, directory: str, keys: int, seed: int) -> None:
        self._runtime = real_runtime(directory)
        self._name = engine
        self._keys = keys
        self._random = random.Random(seed)
        self.model: dict[bytes, bytes] = {}
        self.open_snapshot: tuple[Snapshot, list[tuple[bytes, bytes | None]]] | None = None

    async def open(self) -> None:
        runtime = self._runtime
        self.engine: BTreeEngine | LsmEngine
        if self._name == "btree":
            self.engine = await BTreeEngine.open(runtime.disk, "engine", operator=AppendOperator())
        else:
            self.engine = await LsmEngine.open(
                runtime.disk, "engine", clock=runtime.clock, random=runtime.random, operator=AppendOperator()
            )

    def value(self) -> bytes:
        rng = self._random
        return rng.randbytes(LARGE_BYTES if rng.randrange(LARGE_EVERY) == 0 else rng.randrange(VALUE_BYTES_MAX))

    def change(self, batch: WriteBatch) -> int:
        """Adds a random change to a batch and to the model. Returns the number of operations."""
        rng = self._random
        model = self.model
        number = rng.randrange(self._keys)
        choice = rng.random()
        if choice < 0.70:
            model[key(number)] = value = self.value()
            batch.put(key(number), value)
        elif choice < 0.90:
            model.pop(key(number), None)
            batch.delete(key(number))
        elif choice < 0.995:
            operand = rng.randbytes(4)
            model[key(number)] = model.get(key(number), b"") + operand
            batch.merge(key(number), operand)
        else:
            end = number + rng.randrange(RANGE_KEYS_MAX)
            for each in range(number, end):
                model.pop(key(each), None)
            batch.delete_range(key(number), key(end))
        return 1

    async def step(self) -> int:
        """Writes BATCH batches of 1 or 30 changes, and returns the number of operations."""
        done = 0
        for _ in range(BATCH):
            batch = WriteBatch()
            for _ in range(self._random.choice((1, 1, 1, 30))):
                done += self.change(batch)
            self.engine.write(batch)
        await self.engine.throttle()
        return done

    async def check(self) -> None:
        """Compares a sample with the model, then flushes, reopens or takes a snapshot."""
        rng = self._random
        numbers = [rng.randrange(self._keys) for _ in range(1000)]
        for number in numbers:
            assert self.engine.get(key(number)) == self.model.get(key(number)), number
        low = rng.randrange(self._keys)
        expected = ((key(each), self.model[key(each)]) for each in range(low, low + 5000) if key(each) in self.model)
        assert_equal_pairs(self.engine.scan(key(low), key(low + 5000)), expected)
        if self.open_snapshot is not None:
            snapshot, seen = self.open_snapshot
            for each, value in seen:
                assert snapshot.get(each) == value
            snapshot.close()
            self.open_snapshot = None
        action = rng.randrange(4)
        if action == 0:
            await self.engine.flush()
        elif action == 1:
            await self.engine.flush()
            await self.engine.close()
            await self.open()
        else:
            self.open_snapshot = (
                self.engine.snapshot(),
                [(key(number), self.model.get(key(number))) for number in numbers],
            )


def assert_equal_pairs(actual: Iterator[tuple[bytes, bytes]], expected: Iterator[tuple[bytes, bytes]]) -> int:
    """Asserts that two iterators yield equal pairs, and returns their number."""
    count = 0
    for one, other in zip(actual, expected, strict=True):
        assert one == other, (one[0], other[0])
        count += 1
    return count


async def main(engine: str, directory: str, keys: int, operations: int, seed: int) -> None:
    soak = Soak(engine, directory, keys, seed)
    await soak.open()
    begin = time.perf_counter()
    done = checked_at = 0
    while done < operations:
        done += await soak.step()
        if done - checked_at >= CHECK_INTERVAL:
            checked_at = done
            await soak.check()
    if soak.open_snapshot is not None:
        soak.open_snapshot[0].close()
    await soak.engine.flush()
    await soak.engine.close()
    await soak.open()
    model = soak.model
    entries = assert_equal_pairs(soak.engine.scan(), ((each, model[each]) for each in sorted(model)))
    assert_equal_pairs(soak.engine.scan(reverse=True), ((each, model[each]) for each in sorted(model, reverse=True)))
    await soak.engine.close()
    if engine == "btree":
        report = await verify(soak._runtime.disk, "engine")
        assert report.is_intact, report.faults[:3]
        print(f"{report.pages:,} pages, {report.free_pages:,} free")
    elapsed_s = time.perf_counter() - begin
    print(f"{engine}: {done:,} operations over {keys:,} keys in {elapsed_s:.0f} s; {entries:,} entries equal")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("engine", choices=("btree", "lsm"))
    parser.add_argument("--keys", type=int, default=KEYS)
    parser.add_argument("--operations", type=int, default=OPERATIONS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--data", type=Path, default=Path("build/soak-storage"))
    options = parser.parse_args()
    options.data.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data) as directory:
        asyncio.run(main(options.engine, directory, options.keys, options.operations, options.seed))
