"""Drivers that use Orrery's engines as a service does: on an event loop, with `throttle` between writes."""

import asyncio
import os
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice

from bench.storage.driver import Driver, Pairs
from runtime.real import RealDisk, real_runtime
from storage.btree import BTreeEngine
from storage.engine import WriteBatch
from storage.lsm import LsmEngine
from tests.unit.storage.engine_metrics import metrics_of

LOAD_BATCH = 1000


class OrreryDriver(Driver):
    """The common base of Orrery's drivers."""

    _engine: BTreeEngine | LsmEngine

    def _bind_methods(self) -> None:
        self.put = self._engine.put
        self.get = self._engine.get
        self.throttle = self._engine.throttle  # type: ignore[method-assign]
        self.flush = self._engine.flush  # type: ignore[method-assign]

    async def write(self, pairs: Pairs) -> None:
        batch = WriteBatch()
        put = batch.put
        for key, value in pairs:
            put(key, value)
        self._engine.write(batch)

    async def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        remaining = iter(pairs)
        while chunk := list(islice(remaining, LOAD_BATCH)):
            await self.write(chunk)
            await self._engine.throttle()

    async def settle(self) -> None:
        await self._engine.flush()

    def scan(self, low: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        return self._engine.scan(low)

    async def synced_puts(self, writers: int, pairs: Pairs) -> None:
        async def write(assigned: Pairs) -> None:
            for key, value in assigned:
                self._engine.put(key, value)
                await self._engine.flush()
                await self._engine.throttle()

        await asyncio.gather(*(write(pairs[number::writers]) for number in range(writers)))

    async def close(self) -> None:
        await self._engine.close()


class BTree(OrreryDriver):
    """The B+tree engine, whose commits serve as group commits."""

    synced = True

    async def open(self, directory: str) -> None:
        parent, name = os.path.split(directory)
        # The same memory budget as RocksDB's two memtables and cache.
        self._engine = await BTreeEngine.open(
            RealDisk(parent), name, cache_bytes_max=80 << 20, changed_bytes_max=128 << 20
        )
        self._bind_methods()

    def written(self) -> int | None:
        return int(metrics_of(self._engine)["written_bytes"])


class Lsm(OrreryDriver):
    synced = False

    async def open(self, directory: str) -> None:
        parent, name = os.path.split(directory)
        runtime = real_runtime(parent)
        self._lsm = self._engine = await LsmEngine.open(
            runtime.disk,
            name,
            clock=runtime.clock,
            random=runtime.random,
        )
        self._bind_methods()

    def written(self) -> int | None:
        metrics = metrics_of(self._lsm)
        return int(metrics["flushed_bytes"] + metrics["compaction_written_bytes"])

    async def settle(self) -> None:
        await self._lsm.flush()
        await self._lsm.wait_until_idle()


class DictDriver(Driver):
    """A dict that is sorted on demand for scans: the baseline for Python without durability."""

    synced = False

    async def open(self, directory: str) -> None:
        os.makedirs(directory, exist_ok=True)
        self._map: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        self.put = self._map.__setitem__
        self.get = self._map.get

    async def write(self, pairs: Pairs) -> None:
        self._map.update(pairs)

    async def load(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        self._map.update(pairs)

    async def throttle(self) -> None:
        return

    async def flush(self) -> None:
        return

    async def settle(self) -> None:
        return

    def written(self) -> int | None:
        return None

    def scan(self, low: bytes | None) -> Iterator[tuple[bytes, bytes]]:
        if len(self._keys) != len(self._map):
            self._keys = sorted(self._map)
        keys = self._keys
        values = self._map
        start = 0 if low is None else bisect_left(keys, low)
        return ((keys[number], values[keys[number]]) for number in range(start, len(keys)))

    async def close(self) -> None:
        return


def driver(name: str) -> Driver:
    if name == "dict":
        return DictDriver()
    if name == "btree":
        return BTree()
    return Lsm()
