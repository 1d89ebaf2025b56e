"""The conversion of records to rows with release 0.4's decoding, which no record may be able to stop."""

import json
import random
from datetime import UTC, date, datetime

import pytest
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.typedef import Record

from services.tables.client.data_files import write_data_file
from services.tables.mirror.columns import STRICT_TYPES
from services.tables.mirror.definition import STRICT_DECODING
from services.tables.mirror.layout import Layout
from services.tables.mirror.rows import RowDecoder, table_schema
from tests.unit.services.tables.client_fakes import FakeRecord, LocalCatalog

LAYOUT = Layout(tuple((name, name) for name in STRICT_TYPES), STRICT_DECODING)
VALID = {
    "boolean": True,
    "int": 1,
    "long": 2**62,
    "double": 3,
    "string": "é",
    "date": "2030-01-31",
    "timestamptz": "2030-01-31T01:00:00+01:00",
    "json": {"a": [1]},
    "other": 0,
}


def decode(*records):
    return RowDecoder(LAYOUT, schema_to_pyarrow(table_schema(LAYOUT))).decode(records)


def test_values_headers_and_tombstones():
    records = FakeRecord(json.dumps(VALID).encode(), header_list=[("h", None)]), FakeRecord(b'{"json": null}')
    row, empty, tombstone = decode(*records, FakeRecord(None)).to_pylist()
    expected = [True, 1, 2**62, 3.0, "é", date(2030, 1, 31), datetime(2030, 1, 31, tzinfo=UTC), '{"a": [1]}']
    assert [row[name] for name in STRICT_TYPES] == expected
    assert (row["_headers"], row["_value"], row["_error"]) == ([{"key": "h", "value": None}], None, None)
    assert {each[name] for each in (empty, tombstone) for name in (*STRICT_TYPES, "_value", "_error")} == {None}


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"[]",
        b'{"int": 2147483648}',
        b'{"long": 9223372036854775808}',
        b'{"double": 1e999}',
        b'{"string": "\\ud800"}',
        b'{"string": "\xff"}',
        b'{"json": "\xff"}',
        b'{"timestamptz": "2030-01-31T01:00:00"}',
        b'{"timestamptz": "0001-01-01T00:00:00+01:00"}',
        pytest.param(b'{"json": ' + b"[" * 100_000, id="nested"),
    ],
)
def test_a_value_that_does_not_fit_becomes_a_row_with_its_error(value):
    bad, good = decode(FakeRecord(value), FakeRecord(b'{"int": 1}')).to_pylist()
    assert bad["_error"]
    assert (bad["_value"], bad["int"], good["int"], good["_error"]) == (value, None, 1, None)


@pytest.mark.parametrize(
    "value", [b"{}", b'{"schema": {}, "payload": {"int": 1}}', b'{"int": null, "after": {"int": 1}}', b'{"INT": 1}']
)
def test_a_value_without_data_in_the_declared_fields_is_kept(value):
    (row,) = decode(FakeRecord(value)).to_pylist()
    assert (row["_value"], row["_error"]) == (value, "the value has no data in any of the declared fields")


@pytest.mark.parametrize("time_ms", [-2, 2**63 - 1])
def test_a_timestamp_that_does_not_fit_is_kept_in_the_error(time_ms):
    row, absent = decode(FakeRecord(b'{"int": 1}', time_ms=time_ms), FakeRecord(None, time_ms=-1)).to_pylist()
    assert (row["int"], row["_timestamp"], absent["_error"]) == (1, None, None)
    assert str(time_ms) in row["_error"]


def test_fuzzed_records_can_be_written(tmp_path):
    table = LocalCatalog(tmp_path).create_table("db.t", table_schema(LAYOUT))
    generator = random.Random(1)
    records = []
    for _ in range(2000):
        value = bytearray(json.dumps(VALID).encode())
        value[generator.randrange(len(value))] = generator.choice(b'0123456789{}[]":,-e\\\x00\xff')
        records.append(FakeRecord(bytes(value), time_ms=generator.choice([-1, 0, 253_402_300_799_999])))
    batch = RowDecoder(LAYOUT, schema_to_pyarrow(table.schema())).decode(records)
    assert 0 < batch["_error"].null_count == batch["_value"].null_count < len(records)
    assert write_data_file(table, 0, Record(), [batch]).record_count == len(records)


@pytest.mark.parametrize("text", ["z" * 10_000, "\ud7ff" * 20], ids=["long", "before the surrogates"])
def test_a_file_has_no_bounds_that_exclude_a_value(tmp_path, monkeypatch, text):
    monkeypatch.setattr("services.tables.client.data_files.ROW_GROUP_ROWS", 1)
    table = LocalCatalog(tmp_path).create_table("db.t", table_schema(LAYOUT))
    records = [FakeRecord(json.dumps({"string": each}).encode()) for each in ("a", text)]
    file = write_data_file(table, 0, Record(), [RowDecoder(LAYOUT, schema_to_pyarrow(table.schema())).decode(records)])
    assert file.upper_bounds.get(table.schema().find_field("string").field_id, b"\xff") >= text.encode()
