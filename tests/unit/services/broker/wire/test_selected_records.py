"""Tests that the shortcuts of record encoding and decoding agree with the general code."""

from random import Random

from services.broker.wire.batch import HEADER_BYTES, parse_batch_header
from services.broker.wire.records import (
    KafkaRecord,
    _decode_varint,
    _encode_varint,
    build_batch,
    decode_batch,
    decode_selected_records,
    encode_batch,
    iter_record_spans,
)


def test_varints_round_trip_with_minimal_length() -> None:
    for value in range(-9000, 9000):
        zigzag = value * 2 if value >= 0 else -value * 2 - 1
        assert _decode_varint(_encode_varint(value), 0) == (value, max(1, -(-zigzag.bit_length() // 7)))


def test_selected_records_match_the_whole_batch() -> None:
    random = Random(1)
    for _ in range(200):
        values = [random.choice([None, b"", b"v" * random.randrange(9000)]) for _ in range(random.randrange(1, 12))]
        batch = encode_batch([KafkaRecord(b"k", value, 5, [("h", value)] * random.randrange(2)) for value in values])
        header = parse_batch_header(batch)
        payload = batch[HEADER_BYTES:]
        share = random.choice([1.0, 0.6])  # A compacted batch has gaps between its offsets.
        kept = [
            payload[span.start : span.end] for span in iter_record_spans(payload, header) if random.random() < share
        ]
        batch = build_batch(header._replace(base_offset=3, record_count=len(kept)), b"".join(kept))
        wanted = set(random.sample(range(18), random.randrange(1, 5)))
        expected = [record for record in decode_batch(batch) if record.offset in wanted]
        assert list(decode_selected_records(batch, wanted, min(wanted), max(wanted))) == expected
