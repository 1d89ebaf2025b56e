"""The estimate of the space that a full compaction frees."""

import random

import pytest

from runtime.sim import SimDisk
from storage.engine import WriteBatch
from tests.unit.storage.lsm.small_engine import open_engine

KEYS = [b"%04d" % number for number in range(2000)]
LARGE_KEYS = KEYS[::100]
"""The keys whose values take half of the space."""


def change(kind: str) -> WriteBatch:
    batch = WriteBatch()
    if kind == "range deletion":
        batch.delete_range(KEYS[0], KEYS[1500])
    for key in LARGE_KEYS:
        if kind == "deletion":
            batch.delete(key)
        elif kind == "overwrite":
            batch.put(key, b"")
        elif kind == "insertion":
            batch.put(key + b"+", b"")
    return batch


@pytest.mark.parametrize("is_flushed", [False, True])
@pytest.mark.parametrize(
    ("kind", "share"), [("deletion", 0.5), ("overwrite", 0.5), ("range deletion", 0.75), ("insertion", 0)]
)
async def test_the_estimate_is_close_to_the_freed_space(kind: str, share: float, *, is_flushed: bool) -> None:
    source = random.Random(1)
    engine = await open_engine(
        SimDisk(source),
        memtable_bytes_max=1 << 20,
        table_bytes_max=100_000,
        level1_bytes=1 << 20,
        block_bytes=4096,
        level0_tables_compact=10,
        quiet_s=3600,
    )
    for key in KEYS:
        engine.put(key, source.randbytes(10_000 if key in LARGE_KEYS else 100))
    await engine.flush()
    size_bytes = engine.size_bytes
    engine.write(change(kind))
    if is_flushed:
        await engine.flush()

    assert await engine.estimate_garbage_bytes() / size_bytes == pytest.approx(share, abs=0.1)
    await engine.compact()
    assert 1 - engine.size_bytes / size_bytes == pytest.approx(share, abs=0.1)
    assert await engine.estimate_garbage_bytes() == 0
    await engine.close()
