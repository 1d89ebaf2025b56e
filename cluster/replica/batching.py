"""Divides items into batches by encoded size. Every command that is built from a list of variable length uses it.

A count limit alone is not enough: 100 valid messages of 1 MiB exceed `COMMAND_BYTES_MAX`, and so does every retry.

    for batch in split_batches(records):
        await state.propose(DropRecords(batch))

A batch has at most `bytes_max` bytes, unless it consists of one larger item. The default is a sixteenth of the limits
of a command and of an RPC message, which leaves room for the command's other fields and for its envelopes. Measure the
items in the form in which the command contains them, after any conversion that adds to them.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

from cluster.replica.commands import encode

ItemT = TypeVar("ItemT")

BATCH_BYTES_MAX = 1 << 20
BATCH_ITEMS_MAX = 10_000
"""The default limit on the number of items, which bounds the time that one command takes to apply."""


def encoded_size(item: object) -> int:
    """Returns the number of bytes that an item occupies in a command."""
    return len(encode(item))


def split_batches(
    items: Iterable[ItemT],
    *,
    items_max: int = BATCH_ITEMS_MAX,
    bytes_max: int = BATCH_BYTES_MAX,
    size: Callable[[ItemT], int] = encoded_size,
) -> Iterator[list[ItemT]]:
    """Yields all items in order, in non-empty batches. Reads at most one item beyond the batch that it yields.

    Pass `size` if the size of an item is already known, or if the command does not contain it as MessagePack.
    """
    batch: list[ItemT] = []
    batch_bytes = 0
    for item in items:
        item_bytes = size(item)
        if batch and batch_bytes + item_bytes > bytes_max:
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(item)
        batch_bytes += item_bytes
        if len(batch) >= items_max:
            yield batch
            batch = []
            batch_bytes = 0
    if batch:
        yield batch


def first_batch(
    items: Iterable[ItemT],
    *,
    items_max: int = BATCH_ITEMS_MAX,
    bytes_max: int = BATCH_BYTES_MAX,
    size: Callable[[ItemT], int] = encoded_size,
) -> list[ItemT]:
    """Returns the first batch of `split_batches`, or an empty list if there are no items."""
    return next(split_batches(items, items_max=items_max, bytes_max=bytes_max, size=size), [])


def pop_batch(
    queue: deque[ItemT], *, items_max: int = BATCH_ITEMS_MAX, size: Callable[[ItemT], int] = encoded_size
) -> list[ItemT]:
    """Removes the first batch from a queue and returns it."""
    return [queue.popleft() for _ in first_batch(queue, items_max=items_max, size=size)]
