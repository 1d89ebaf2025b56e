"""Batches are limited by encoded size and by count, and keep every item in order."""

import random
from collections import deque
from itertools import chain, count

import pytest

from cluster.replica.batching import BATCH_BYTES_MAX, encoded_size, first_batch, pop_batch, split_batches
from cluster.replica.replica import COMMAND_BYTES_MAX
from net.rpc.factories import DEFAULT_OPTIONS


@pytest.mark.parametrize("seed", range(20))
def test_batches_are_full_and_within_their_limits(seed):
    rng = random.Random(seed)
    items = [{"attribute": "é" * rng.choice((0, 5, 40, 200))} for _ in range(rng.randrange(100))]
    batches = list(split_batches(items, items_max=7, bytes_max=300))
    assert list(chain(*batches)) == items
    for batch, following in zip(batches, [*batches[1:], None], strict=False):
        size = sum(map(encoded_size, batch))
        assert len(batch) == 1 or (size <= 300 and 1 < len(batch) <= 7)
        assert following is None or len(batch) == 7 or size + encoded_size(following[0]) > 300


def test_first_batch_reads_lazily():
    assert first_batch(count(), items_max=3) == [0, 1, 2]
    assert first_batch([]) == []


def test_pop_batch_leaves_the_rest():
    queue = deque([BATCH_BYTES_MAX - 1, 1, 2 * BATCH_BYTES_MAX, 1])
    assert [len(pop_batch(queue, size=int)) for _ in range(4)] == [2, 1, 1, 0]


def test_batch_leaves_room_in_commands_and_rpc_messages():
    assert min(COMMAND_BYTES_MAX, DEFAULT_OPTIONS.message_bytes_max) >= 16 * BATCH_BYTES_MAX
