"""Iceberg's Java library reads the same rows before and after a compaction: `make tables-java-reader`.

Method: the tables are local files, which the catalog's commit code and the mirror's copier write. PyIceberg cannot
serve as the reader here, because it rejects equality deletes.
"""

import json
import subprocess
from pathlib import Path

import pytest

from services.tables.maintenance.compaction import compact
from services.tables.mirror.columns import split_schema
from services.tables.mirror.definition import EXTENDED_DECODING, Mirror
from services.tables.mirror.partitions import DAILY_FILES_MAX
from tests.conformance.clients import JAVA, java_class_path
from tests.unit.services.tables.client_fakes import FakeRecord, FakeTopic, LocalCatalog, now_ms
from tests.unit.services.tables.test_equality_deletes import write_nested_keys, write_upserts
from tests.unit.services.tables.test_mirror_copier import copy

FOLDER = Path(__file__).with_name("java_reader")

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


def read_around_compaction(catalog, table):
    """Returns the sorted rows, as Java prints their values, after it has checked that a compaction keeps them."""
    before = table.refresh().metadata_location
    assert compact(table, now_ms())[0] >= 5
    command = [*JAVA, "-cp", java_class_path("iceberg-reader", FOLDER), FOLDER / "ReadTables.java", catalog.root]
    output = subprocess.check_output([*command, before, table.metadata_location], text=True)
    old, new = (sorted(json.loads(line)) for line in output.splitlines())
    assert new == old
    return new


def test_equality_deletes_by_two_columns(catalog, monkeypatch):
    live = write_upserts(table := catalog.create_table("db.t"), monkeypatch, 10)
    assert read_around_compaction(catalog, table) == sorted([str(each), f"n{each}"] for each in live)


def test_equality_deletes_by_a_nested_field(catalog, monkeypatch):
    table = write_nested_keys(catalog, monkeypatch)
    assert [row[0] for row in read_around_compaction(catalog, table)] == ["0", "3", "4"]


def test_a_backfill_with_unusual_names_and_all_types(catalog):
    schema = "_id:long,@timestamp:timestamptz,a.b c:decimal(38,2),small:decimal(5,2),at:timestamp,t:time,raw:binary"
    value = {
        "_id": 1,
        "@timestamp": 17 * 10**11,
        "a": {"b c": "-1e35"},
        "small": 1.5,
        "at": 0,
        "t": "08:30",
        "raw": "AP8=",
    }
    mirror = Mirror("db.t", "t", split_schema(schema), decoding=EXTENDED_DECODING)
    topic = FakeTopic()
    records = topic.partitions[0]
    for _ in range(5):
        for day in range(DAILY_FILES_MAX + 1):
            records.append(FakeRecord(json.dumps(value).encode(), (0, len(records)), day * 86_400_000))
        table = copy(catalog, topic, mirror).table
    expected = ["1", "2023-11-14T22:13:20Z", f"-1{'0' * 35}.00", "1.50", "1970-01-01T00:00", "08:30", '"00FF"']
    assert [row[:7] for row in read_around_compaction(catalog, table)] == [expected] * len(records)
