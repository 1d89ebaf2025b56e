"""Detects that a topic was restored from an older backup, and has since reused offsets that the table covers.

A restore keeps the topic's ID. Each commit therefore stores the checksums of the last records of each partition, and
the next batch reads those offsets again. Retention and compaction only remove records, so any other record there
proves a restore.
"""

import zlib
from collections.abc import Iterable, Mapping, Sequence

import msgspec
from confluent_kafka import Message
from msgspec import Struct

from runtime.decode_errors import DECODE_ERRORS
from services.tables.mirror.definition import MirrorFailed
from services.tables.mirror.layout import NEW_TABLE
from services.tables.mirror.topics import TopicReader, TopicState, lag

TAILS_PROPERTY = "orrery.tails"
TAIL_RECORDS = 2
"""A tail spans more than one offset, because a restored topic can have a transaction marker at that offset."""

Checksums = dict[int, int]
"""The checksum of the record at each offset."""


class Tail(Struct, frozen=True, array_like=True):
    """All committed records of a partition from the offset `start` up to, but excluding, `end`."""

    start: int
    end: int
    checksums: Checksums


def read_tails(properties: Mapping[str, str]) -> dict[int, Tail]:
    """Returns a table's tails by partition. Releases before 0.7 store none. Raises MirrorFailed."""
    try:
        return msgspec.json.decode(properties.get(TAILS_PROPERTY, "{}"), type=dict[int, Tail])
    except (*DECODE_ERRORS, UnicodeError) as error:
        raise MirrorFailed(f"the table property {TAILS_PROPERTY} is invalid; remove it") from error


def format_tails(tails: Mapping[int, Tail]) -> str:
    """Returns the value of TAILS_PROPERTY."""
    return msgspec.json.encode(tails).decode()


def _checksum(record: Message) -> int:
    _, time_ms = record.timestamp()
    checksum = zlib.crc32(b"%d" % time_ms)
    checksum = zlib.crc32(record.key() or b"", checksum)
    return zlib.crc32(record.value() or b"", checksum)


class TailCollector:
    """Collects the last records of each partition in one batch."""

    def __init__(self) -> None:
        self._last: dict[int, list[tuple[int, int]]] = {}
        """The offset and the checksum of these records."""

    def add(self, records: Sequence[Message]) -> None:
        """Adds records that follow those of the earlier calls."""
        by_partition: dict[int, list[Message]] = {}
        for record in records:
            by_partition.setdefault(record.partition() or 0, []).append(record)
        for partition, added in by_partition.items():
            last = self._last.get(partition, [])
            last += [(record.offset() or 0, _checksum(record)) for record in added[-TAIL_RECORDS:]]
            self._last[partition] = last[-TAIL_RECORDS:]

    def tails(self, end_offsets: Mapping[int, int]) -> dict[int, Tail]:
        """Returns the tails of the partitions that had records. Each includes a marker that follows its last record."""
        tails = {}
        for partition, last in self._last.items():
            checksums = dict(last)
            end = min(max(checksums) + 2, end_offsets[partition])
            tails[partition] = Tail(min(checksums), end, checksums)
        return tails


def verify_tails(
    reader: TopicReader, topic: str, state: TopicState, tails: Mapping[int, Tail], partitions: Iterable[int]
) -> None:
    """Raises MirrorFailed if one of the partitions has another record in its tail, and TimeoutError if it stalls."""
    offsets = {}
    ends = {}
    for partition in tails.keys() & partitions:
        tail = tails[partition]
        start = max(tail.start, state.earliest[partition])
        end = min(tail.end, state.latest[partition])
        if start < end:
            offsets[partition] = start
            ends[partition] = end
    if not offsets:
        return
    for records in reader.read(topic, TopicState(state.id, state.earliest, ends), offsets, is_patient=True):
        for record in records:
            partition = record.partition() or 0
            offset = record.offset() or 0
            tail = tails[partition]
            if offset < tail.end and tail.checksums.get(offset) != _checksum(record):
                raise MirrorFailed(
                    f"offset {offset} of partition {partition} has changed in the topic {topic}, as after a restore; "
                    f"{NEW_TABLE}"
                )
    if lag(offsets, ends):
        raise TimeoutError(f"the brokers returned no records of the topic {topic}")
