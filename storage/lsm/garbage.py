"""Estimates the bytes of tables that a full compaction would free, by sampling their entries.

The tables' counters cannot do this: a tombstone does not record the size of the value that it deletes, a range deletion
not even the number of keys, and an overwrite looks like any other write.
"""

import asyncio
from collections.abc import Callable, Sequence

from storage.engine import MergeOperator
from storage.lsm.columns import NOT_FOUND, LsmLayer, MergeOperands
from storage.lsm.lookup import find_in_layers
from storage.lsm.memtable import Memtable
from storage.lsm.version import ReadView

SAMPLES = 64
"""The number of entries in an estimate. Its standard error is at most a sixteenth of the tables' size."""
GOLDEN_RATIO = (1 + 5**0.5) / 2
"""It varies the distance between samples, which could otherwise match a periodic pattern of deletions."""


async def estimate_garbage_bytes(
    current: Callable[[], tuple[Memtable, ReadView]], operator: MergeOperator | None
) -> int:
    """Returns the estimate for the active memtable and the older layers that `current` returns. Raises Corruption."""
    garbage_bytes = 0
    for number in range(SAMPLES):
        active, view = current()
        table_bytes = sum(meta.size_bytes for meta in view.version.table_metas)
        position = int(table_bytes * (number + number * GOLDEN_RATIO % 1) / SAMPLES)
        if _is_garbage(position, [active, *view.memtables], view, operator):
            garbage_bytes += table_bytes // SAMPLES
        await asyncio.sleep(0)
    return garbage_bytes


def _is_garbage(position: int, memtables: Sequence[Memtable], view: ReadView, operator: MergeOperator | None) -> bool:
    """Returns whether the entry at a byte position of the concatenated tables is a tombstone, or has been replaced."""
    newer_layers: list[LsmLayer] = [*memtables]
    for run in view.version.runs:
        for table in run.tables_with_keys:
            if position < table.size_bytes:
                key, entry = table.entry_near(position / table.size_bytes)
                newer = find_in_layers(newer_layers, key, operator)
                is_replaced = newer is not NOT_FOUND and not isinstance(newer, MergeOperands)
                return entry is None or is_replaced
            position -= table.size_bytes
        newer_layers.append(run)
    return False
