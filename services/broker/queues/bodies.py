"""Reads message bodies from a queue's log."""

import math
from collections.abc import Sequence

from services.broker.queues.commands import Queues
from services.broker.queues.queue import Queue
from services.broker.wire.batch import iter_batches
from services.broker.wire.records import KafkaRecord, decode_selected_records
from storage.log import OffsetOutOfRange

READ_BYTES = 256 << 10


async def read_records(
    state: Queues, queue: Queue, offsets: Sequence[int], enough_bytes: float = math.inf
) -> dict[int, KafkaRecord]:
    """Returns the records at `offsets`, omitting those that have been deleted.

    Stops after the read with which the records' batches reach `enough_bytes`.
    """
    log = state.body_log(queue)
    wanted = set(offsets)
    records_by_offset = dict[int, KafkaRecord]()
    if log is None or not wanted:
        return records_by_offset
    first = min(wanted)
    last = max(wanted)
    for offset in sorted(wanted):
        if enough_bytes <= 0:
            break
        if offset in records_by_offset:
            continue
        try:
            parts = await log.read(offset, READ_BYTES, last + 1)
            if not parts:
                # That read omits a batch that extends past `last`. This one returns just that batch.
                parts = await log.read(offset, 1, log.end)
        except OffsetOutOfRange:
            continue
        data = b"".join(parts)
        for header, start in iter_batches(data):
            batch_offsets = range(header.base_offset, header.base_offset + header.last_offset_delta + 1)
            if not wanted.isdisjoint(batch_offsets):
                records = decode_selected_records(memoryview(data)[start : start + header.size], wanted, first, last)
                records_by_offset.update((record.offset, record) for record in records)
                enough_bytes -= header.size
    return records_by_offset
