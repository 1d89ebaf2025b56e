"""The stored form of the records of an item shard. Existing data directories contain these bytes."""

import msgspec
import pytest

from cluster.replica.record_format import decode_record, encode_record
from services.documents.state import records
from services.documents.state.catalog import Stream
from services.documents.state.records import (
    CatalogSummary,
    Change,
    Decision,
    IndexChange,
    Lock,
    Outcome,
    Receipt,
    Transaction,
)

TRANSACTION = Transaction(b"id", b"home", 1000)
OUTCOMES = {
    0: Outcome(b"old", b"new"),
    1: Outcome(rejection=("Code", "text", {"a": 1})),
    2: Outcome(blocker=TRANSACTION),
    3: Outcome(is_table_dropped=True),
}
RECORDED = [
    (Lock(TRANSACTION, b"new"), "019293c4026964c404686f6d65cd03e8c4036e6577"),
    (Lock(TRANSACTION, None), "019293c4026964c404686f6d65cd03e8c0"),
    (Decision(TRANSACTION, b"request"), "019293c4026964c404686f6d65cd03e8c40772657175657374"),
    (
        Receipt(7, 1000, OUTCOMES),
        "019307cd03e8840096c4036f6c64c4036e6577c0c0c2c20196c0c093a4436f6465a47465787481a16101c0c2c20296c0c0c0"
        "93c4026964c404686f6d65cd03e8c2c20396c0c0c0c0c3c2",
    ),
    (IndexChange(65537, b"key", b"entry"), "0193ce00010001c4036b6579c405656e747279"),
    (IndexChange(65538, b"key", None), "0193ce00010002c4036b6579c0"),
    (Change(1000, None, b"new"), "0194cd03e8c0c4036e6577c2"),
    (Change(1000, b"old", None, is_expiry=True), "0194cd03e8c4036f6c64c0c3"),
    (CatalogSummary(3, (b"id",)), "01920391c4026964"),
    (65537, "01ce00010001"),
    ({b"backup": 1000}, "0181c4066261636b7570cd03e8"),
]


@pytest.mark.parametrize(("record", "stored"), RECORDED)
def test_records_keep_their_bytes(record, stored):
    assert encode_record(record).hex() == stored
    assert decode_record(bytes.fromhex(stored), type(record)) == record


def test_outcomes_without_the_last_field_are_readable():
    stored = (
        "019307cd03e8840095c4036f6c64c4036e6577c0c0c20195c0c093a4436f6465a47465787481a16101c0c20295c0c0c093c4"
        "026964c404686f6d65cd03e8c20395c0c0c0c0c3"
    )
    assert decode_record(bytes.fromhex(stored), Receipt) == Receipt(7, 1000, OUTCOMES)


def test_keys_keep_their_bytes():
    names = "ITEM LOCK DECISION DEFINITION RECEIPT WATERMARK HORIZON PAUSES OUTBOX DELIVERED CHANGE TRIMMED COUNTER"
    assert records.SUMMARY == b"k"
    assert b"".join(getattr(records, name) for name in names.split()) == b"ixtdrwhpoacmn"
    assert b"".join(records.LOCAL_INDEXES) == b"l\0l\1l\2l\3l\4"
    assert records.position_key(records.OUTBOX, records.first_position(5) + 1).hex() == "6f00000000000000050001"


def test_an_unknown_format_version_is_rejected():
    with pytest.raises(ValueError, match="unknown format version 02"):
        decode_record(b"\x02\x00", int)


def test_a_stream_without_earlier_splits_can_be_decoded():
    table = {"name": "things", "id": b"12345678", "partition": [], "sort": []}
    stored = msgspec.msgpack.encode({"table": table, "created_ms": 1, "closed_ms": 0})
    assert msgspec.msgpack.decode(stored, type=Stream).earlier_splits == {}
