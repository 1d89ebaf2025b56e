"""The extended decoding: paths, envelopes and the encodings of common producers."""

import json
import math
import random
from base64 import b64encode
from contextlib import suppress
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.typedef import Record

from services.tables.client.data_files import write_data_file
from services.tables.errors import CatalogError
from services.tables.mirror.columns import STRICT_TYPES, format_schema, parse_columns, split_schema
from services.tables.mirror.definition import EXTENDED_DECODING
from services.tables.mirror.layout import Layout
from services.tables.mirror.rows import RowDecoder, table_schema
from services.tables.mirror.values import VALUE_ERRORS, ExtendedDecoder
from tests.unit.services.tables.client_fakes import FakeRecord, LocalCatalog
from tests.unit.services.tables.test_mirror_rows import VALID

INSTANT = datetime(2023, 11, 14, 22, 13, 20, tzinfo=UTC)
DECIMAL = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}


def decode(schema, *values):
    layout = Layout(split_schema(schema), EXTENDED_DECODING)
    records = [
        FakeRecord(each if each is None or isinstance(each, bytes) else json.dumps(each).encode()) for each in values
    ]
    return RowDecoder(layout, schema_to_pyarrow(table_schema(layout))).decode(records).to_pylist()


def unscaled(number):
    return b64encode(number.to_bytes(number.bit_length() // 8 + 1, signed=True)).decode()


def logical(name):
    return {"type": "int64", "name": name if "." in name else f"io.debezium.time.{name}"}


def event(operation, before, after):
    return {"before": before, "after": after, "source": {"lsn": 7}, "op": operation, "ts_ms": 1_700_000_000_000}


def with_schema(field, value):
    row = {"type": "struct", "field": "after", "fields": [field | {"field": "x"}]}
    return {"schema": {"type": "struct", "fields": [row]}, "payload": event("c", None, {"x": value})}


@pytest.mark.parametrize(
    ("column_type", "text", "expected"),
    [
        ("long", "2.0", 2),
        ("long", "9007199254740993.0", 2**53 + 1),
        ("long", '"-9223372036854775808"', -(2**63)),
        ("int", "1e3", 1000),
        ("boolean", '"false"', False),
        ("double", '"-Infinity"', -math.inf),
        ("double", '"0.1"', 0.1),
        (
            "decimal(38,2)",
            "123456789012345678901234567890123456.78",
            Decimal("123456789012345678901234567890123456.78"),
        ),
        ("decimal(4, 2)", '"-1.500"', Decimal("-1.5")),
        ("decimal(2,2)", "0", Decimal(0)),
        ("decimal(9,2)/base64", '"MDk="', Decimal("123.45")),
        ("decimal(9,3)", '{"scale": 1, "value": "/w=="}', Decimal("-0.1")),
        ("binary", '"AP8="', b"\0\xff"),
        *(("timestamptz", f"17{'0' * zeros}", INSTANT) for zeros in (8, 11, 14, 17)),
        ("timestamptz", "1700000000.000001", INSTANT.replace(microsecond=1)),
        ("timestamptz", "0", datetime(1970, 1, 1, tzinfo=UTC)),
        ("timestamptz/ms", "1700000000", datetime(1970, 1, 20, 16, 13, 20, tzinfo=UTC)),
        ("timestamptz/s", '"-1"', datetime(1969, 12, 31, 23, 59, 59, tzinfo=UTC)),
        ("timestamptz", '"2023-11-14T22:13:20"', INSTANT),
        ("timestamptz", '"2023-11-14 23:13:20+01"', INSTANT),
        ("timestamp", '"2023-11-14 22:13:20,5"', INSTANT.replace(microsecond=500_000, tzinfo=None)),
        ("date", "-1", date(1969, 12, 31)),
        ("date", '"2024-02-29T00:00:00.000"', date(2024, 2, 29)),
        ("date", '"2024-02-29Z"', date(2024, 2, 29)),
        ("date/ms", "86400000", date(1970, 1, 2)),
        ("time", '"08:30:00.25Z"', time(8, 30, 0, 250_000)),
        ("time/us", "1", time(microsecond=1)),
    ],
)
def test_encodings(column_type, text, expected):
    (row,) = decode(f"x:{column_type}", f'{{"x": {text}}}'.encode())
    assert (row["x"], row["_value"], row["_error"], row["_op"]) == (expected, None, None, None)


@pytest.mark.parametrize(
    ("column_type", "text"),
    [
        *(("long", each) for each in ("2.5", "true", '"007"', "9223372036854775808", "1e999999999", f"1e{'9' * 30}")),
        ("boolean", "1"),
        ("string", "1"),
        ("double", "1e999"),
        *(("decimal(4,2)", each) for each in ("1.005", "100", '"NaN"', '"MDk="', "1e-999", "[1]")),
        ("decimal(4,2)", '{"scale": 99999999999, "value": "AQ=="}'),
        ("binary", '"not Base64"'),
        *(("timestamptz", each) for each in ("86400000", "-1700000000", '"1701010112345"', '"01/02/2024"', "true")),
        ("timestamptz", '"2023-11-14T22:13:20+05:99"'),
        ("timestamptz/ms", "1700000000000000"),
        ("date", "20240229"),
        ("date", '"2024-02-29T10:00:00"'),
        ("date", '"2024-02-29T02:00:00+02:00"'),
        *(("time", each) for each in ("1000", '"10:00:00+02:00"', '"24:00:00"')),
        ("time/s", "86400"),
    ],
)
def test_a_field_that_would_change_keeps_its_record(column_type, text):
    (row,) = decode(f"id:long,x:{column_type}", value := f'{{"id": 1, "x": {text}}}'.encode())
    assert (row["id"], row["x"], row["_value"], row["_error"][:3]) == (None, None, value, "x: ")


@pytest.mark.parametrize(
    ("column_type", "field", "value", "expected"),
    [
        ("decimal(9,3)", DECIMAL, unscaled(-12345), Decimal("-123.45")),
        ("decimal(9,2)", DECIMAL, "1234", Decimal("-26588.24")),
        ("decimal(9,2)", DECIMAL, 1.5, Decimal("1.5")),
        ("decimal(9,2)/base64", {"type": "string"}, "1234", Decimal(1234)),
        ("double", DECIMAL, unscaled(150), 1.5),
        ("string", DECIMAL, unscaled(10**42), f"1{'0' * 40}.00"),
        ("timestamp/s", logical("Timestamp"), 17 * 10**11, INSTANT.replace(tzinfo=None)),
        ("timestamptz", logical("MicroTimestamp"), 1_700_000_000, datetime(1970, 1, 1, 0, 28, 20, tzinfo=UTC)),
        ("timestamptz", logical("NanoTimestamp"), 17 * 10**17, INSTANT),
        ("timestamptz", logical("org.apache.kafka.connect.data.Timestamp"), 17 * 10**11, INSTANT),
        ("date", logical("Date"), 1, date(1970, 1, 2)),
        ("time", logical("Time"), 1000, time(second=1)),
        ("time", logical("NanoTime"), 1000, time(microsecond=1)),
        ("json", {"type": "string", "name": "io.debezium.data.Json"}, '{"a": 1}', '{"a": 1}'),
        ("date", logical("Year"), 2024, None),
        ("timestamp", logical("MicroTime"), 1_700_000_000, None),
        ("timestamp", logical("MicroTimestamp"), 9223372036825200000, None),
        ("binary", {"type": "string"}, "00ff", None),
    ],
)
@pytest.mark.parametrize("path", ["x", "after.x", "payload.after.x"])
def test_logical_types_of_kafka_connect(path, column_type, field, value, expected):
    (row,) = decode(f"x={path}:{column_type}", with_schema(field, value))
    assert (row["x"], row["_op"], row["_value"] is not None) == (expected, "c", expected is None)


def test_a_payload_that_is_not_an_object_has_its_logical_type():
    (row,) = decode("payload:decimal(9,2),schema.name:string", {"schema": DECIMAL, "payload": "1234"})
    assert (row["payload"], row["schema_name"]) == (Decimal("-26588.24"), DECIMAL["name"])


def test_a_decimal_of_a_change_event_without_a_schema_is_not_guessed():
    results = [
        decode(f"x:decimal(9,2){suffix}", event("c", None, {"x": "1234"}))[0]["x"]
        for suffix in ("", "/text", "/base64")
    ]
    assert results == [None, Decimal(1234), Decimal("-26588.24")]


def test_paths_and_names():
    schema = "_id.$oid:string, @timestamp:timestamptz,level=log.level:string,"
    schema += "dc:title:string,Größe (m):decimal(3,1),key=_key:int"
    value = {"_id": {"$oid": "a"}, "@timestamp": 17 * 10**8, "dc:title": "t", "Größe (m)": 1.5, "_key": 3}
    rows = decode(schema, value | {"log": {"level": "x"}}, value | {"log.level": "x", "log": {}}, value | {"log": None})
    assert [list(row.values())[:6] for row in rows] == [
        ["a", INSTANT, level, "t", Decimal("1.5"), 3] for level in ("x", "x", None)
    ]
    assert list(rows[0])[:6] == ["_id_$oid", "@timestamp", "level", "dc:title", "Größe (m)", "key"]
    assert decode(schema, value | {"log": 1})[0]["_error"] == "log.level: the field log is not an object"


@pytest.mark.parametrize("prefix", [b"", b"\0\0\0\0\1", b"\xef\xbb\xbf"])
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_change_events(prefix, is_wrapped):
    one = {"id": 1, "payload": "a"}
    two = {"id": 1, "payload": "b"}
    events = [event("c", None, one), event("u", one, two), event("d", two, None), event("t", None, None), one]
    values = [
        prefix + json.dumps({"schema": None, "payload": each} if is_wrapped else each).encode() for each in events
    ]
    rows = decode("id:long,payload:json,source.lsn:long,old=before.payload:string", *values, None)
    assert [(*list(row.values())[:5], row["_value"]) for row in rows] == [
        (1, '"a"', 7, None, "c", None),
        (1, '"b"', 7, "a", "u", None),
        (1, '"b"', 7, "b", "d", None),
        (None, None, None, None, "t", values[3]),
        (1, '"a"', None, None, None, None),
        (None,) * 6,
    ]
    assert [row["payload"] for row in decode("id:long,payload:json", *values[:3])] == ['"a"', '"b"', '"b"']


def test_a_definition_can_still_name_the_fields_of_an_envelope():
    (row,) = decode("op:string,after:json,ts_ms:long", event("c", None, {"id": 1}))
    assert (row["op"], row["after"], row["ts_ms"]) == ("c", '{"id": 1}', 17 * 10**11)
    assert decode("payload:json", {"schema": None, "payload": {"id": 1}})[0]["payload"] == '{"id": 1}'


@pytest.mark.parametrize(
    "value",
    [
        {},
        {"other": 1},
        event("c", None, {"other": 1}),
        {"schema": "v1", "payload": {"id": 1}},
        {"op": "c", "after": "{}"},
    ],
)
def test_a_value_without_data_in_the_declared_fields_is_kept(value):
    (row,) = decode("id:long", value)
    assert json.loads(row["_value"]) == value


def test_a_value_with_other_fields_is_not_a_change_event():
    (row,) = decode("id:long,at:time", event("d", {"id": 2}, None) | {"id": 1})
    assert (row["id"], row["_op"]) == (1, None)


def mutate(generator, data):
    data = bytearray(data)
    data[generator.randrange(len(data))] = generator.choice(b'0123456789{}[]":,.-e\\\x00\xff')
    return bytes(data)


def test_the_fast_path_never_changes_a_result():
    columns = parse_columns([(name, name) for name in STRICT_TYPES])
    fast = ExtendedDecoder(columns)
    general = ExtendedDecoder(columns)
    generator = random.Random(1)
    accepted = 0
    general._fast_decoder = None
    for _ in range(2000):
        value = mutate(generator, json.dumps(VALID).encode())
        try:
            expected = fast.decode(value)
            accepted = accepted + 1
        except VALUE_ERRORS:
            continue
        if b"\xff" not in value:  # Only the general path decodes undeclared names.
            assert general.decode(value) == expected, value
    assert 0 < accepted < 2000


def test_fuzzed_envelopes_are_decoded_or_kept(tmp_path):
    schema = "a=x:decimal(9,2),b=x:string,c=x:double,d=x:json,ts_ms:timestamp,t=source.lsn:time/us,day=source.lsn:date"
    generator = random.Random(1)
    layout = Layout(split_schema(schema), EXTENDED_DECODING)
    values = [mutate(generator, json.dumps(with_schema(DECIMAL, unscaled(12345))).encode()) for _ in range(2000)]
    values.append(b'{"payload": {}, "schema": ' + b'{"type": "", "values": ' * 5000 + b"null" + b"}" * 5001)
    table = LocalCatalog(tmp_path).create_table("db.t", table_schema(layout))
    batch = RowDecoder(layout, schema_to_pyarrow(table.schema())).decode(list(map(FakeRecord, values)))
    assert 0 < batch["_error"].null_count == batch["_value"].null_count < len(values)
    assert write_data_file(table, 0, Record(), [batch]).record_count == len(values)


@pytest.mark.parametrize(
    "schema",
    [
        *(
            "_op:string",
            "_DAY:int",
            "a.b:int,a_b:int",
            "a.b=c:int",
            "a..b:int",
            "=a:int",
            "a=:int",
            "a=b=c:int",
            "a\n b:int",
        ),
        *("a:decimal", "a:decimal(P,S)", "a:decimal(39,0)", "a:decimal(2,3)", "a:long/ms", "a:time/h", "a:time/"),
        pytest.param(f"{'a.' * 16}a:int", id="deep"),
        pytest.param(f"{'a' * 256}:int", id="long"),
    ],
)
def test_invalid_declarations(schema):
    with pytest.raises(CatalogError):
        parse_columns(split_schema(schema))


def test_fuzzed_declarations_are_rejected_or_survive_the_table_property():
    generator = random.Random(1)
    accepted = 0
    for _ in range(3000):
        declarations = [["n=a.b", "decimal(10,2)/text"], ["x2", "time/us"]]
        pair = generator.choice(declarations)
        index = generator.randrange(2)
        at = generator.randrange(len(pair[index]) + 1)
        pair[index] = pair[index][:at] + generator.choice([*",:=./() 1\n\ud800", "1)"]) + pair[index][at:]
        with suppress(CatalogError):
            parse_columns(declarations)
            assert list(map(list, split_schema(format_schema(declarations)))) == declarations
            accepted += 1
    assert 0 < accepted < 3000
