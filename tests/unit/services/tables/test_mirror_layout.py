"""Mirrors whose definition or table changes, mirrors of release 0.4, and the files of a backfill."""

import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace
from pyiceberg.typedef import Record
from pyiceberg.types import LongType, NestedField, StructType, UUIDType

from cluster.pb.orrery.tables.v1 import mirrors_pb2 as pb
from cluster.pipeline import Caller
from cluster.users.records import Grant
from runtime.real import SystemRandomness
from services.tables.api.mirrors import MirrorsApi
from services.tables.errors import CatalogError
from services.tables.maintenance.compaction import compact
from services.tables.mirror.columns import COLUMNS_MAX, split_schema
from services.tables.mirror.definition import EXTENDED_DECODING, STRICT_DECODING, Mirror, MirrorFailed
from services.tables.mirror.layout import FIELD_IDS_PROPERTY, SCHEMA_PROPERTY
from services.tables.mirror.partitions import DAILY_FILES_MAX
from services.tables.query.engine import run_query
from tests.unit.services.tables import local_catalog
from tests.unit.services.tables.client_fakes import FakeRecord, FakeTopic, LocalCatalog, delete_rows, now_ms, read_ids
from tests.unit.services.tables.test_grants import caller_of, log_in
from tests.unit.services.tables.test_mirror_copier import copy

MIRROR = Mirror("db.t", "orders", (("id", "long"), ("n", "long")), id="first", decoding=EXTENDED_DECODING)
ENVELOPE = b'{"op": "c", "after": {"id": 9}}'
DAY_MS = 86_400_000


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


@pytest.fixture
def topic():
    topic = FakeTopic()
    topic.produce(0, 1)
    return topic


def swap_names(update):
    update.rename_column("id", "n").rename_column("n", "id")


def require(name):
    def change(update):
        update._allow_incompatible_changes = True
        update.update_column(name, required=True)

    return change


CHANGES = {
    "dropped key": lambda update: update.delete_column("id"),
    "replaced": lambda update: update.delete_column("id").add_column("id", LongType()),
    "renamed": lambda update: update.rename_column("id", "number"),
    "swapped": swap_names,
    "required": require("n"),
    "dropped _value": lambda update: update.delete_column("_value"),
    "dropped _op": lambda update: update.delete_column("_op"),
    "renamed _key": lambda update: update.rename_column("_key", "key"),
    "dropped header values": lambda update: update.delete_column("_headers.element.value"),
}


def change_schema(catalog, change):
    with catalog.load_table(MIRROR.table).update_schema() as update:
        change(update)


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("columns", [MIRROR.columns, ()], ids=["declared", "inherited"])
@pytest.mark.parametrize("moment", ["between batches", "during the commit"])
def test_a_changed_column_fails_the_mirror_before_it_consumes_a_record(catalog, topic, change, columns, moment):
    copy(catalog, topic, MIRROR)
    mirror = replace(MIRROR, columns=columns, id="second")
    offsets = copy(catalog, topic, mirror).table.properties["orrery.offsets"]
    topic.produce(2)
    if moment == "between batches":
        change_schema(catalog, CHANGES[change])
    else:
        catalog.before_commit.append(lambda: change_schema(catalog, CHANGES[change]))
        copy(catalog, topic, mirror)
    with pytest.raises(MirrorFailed, match="the column"):
        copy(catalog, topic, mirror)
    assert catalog.load_table(MIRROR.table).properties["orrery.offsets"] == offsets


@pytest.mark.parametrize("name", ["id", "_timestamp", "_headers", "_headers.element.value"])
def test_a_required_column_fails_the_mirror_only_at_a_null(catalog, topic, name):
    copy(catalog, topic, MIRROR)
    change_schema(catalog, require(name))
    topic.produce(2, header_list=[("a", b"b")])
    assert copy(catalog, topic, MIRROR).status().rows == 3
    topic.partitions[0].append(FakeRecord(b"{}", (0, 3), -1, [("a", None)] if "." in name else None))
    with pytest.raises(MirrorFailed, match=f"the column {name} is required"):
        copy(catalog, topic, MIRROR)
    assert catalog.load_table(MIRROR.table).properties["orrery.offsets"] == '{"0":3}'


def test_an_added_struct_with_a_uuid_stays_null(catalog, topic):
    copy(catalog, topic, MIRROR)
    change_schema(catalog, lambda update: update.add_column("x", StructType(NestedField(99, "u", UUIDType()))))
    topic.produce(2)
    assert copy(catalog, topic, MIRROR).status().rows == 3


def test_a_new_start_accepts_a_dropped_column(catalog, topic):
    copy(catalog, topic, MIRROR)
    change_schema(catalog, CHANGES["dropped key"])
    topic.produce(2)
    table = copy(catalog, topic, replace(MIRROR, id="second")).table
    assert table.scan().to_arrow().sort_by("_offset")["id"].to_pylist() == [None, None, 2]


def test_a_column_that_is_added_during_a_commit_only_delays_the_batch(catalog, topic):
    catalog.before_commit.append(lambda: change_schema(catalog, lambda update: update.add_column("x", LongType())))
    copy(catalog, topic, MIRROR)
    assert read_ids(copy(catalog, topic, MIRROR).table) == [0, 1]


def test_a_table_of_release_0_4_keeps_its_decoding_until_a_column_needs_the_new_one(catalog, topic):
    def copy_envelope(mirror):
        topic.partitions[0].append(FakeRecord(ENVELOPE, (0, len(topic.partitions[0]))))
        row = copy(catalog, topic, mirror).table.scan().to_arrow().sort_by("_offset").to_pylist()[-1]
        return row["id"], row.get("_op", "absent")

    old = replace(MIRROR, decoding=STRICT_DECODING)
    copy(catalog, topic, old).table.transaction().remove_properties(FIELD_IDS_PROPERTY).commit_transaction()
    for mirror in (old, replace(MIRROR, id="restarted"), replace(MIRROR, columns=(), id="inherited")):
        assert copy_envelope(mirror) == (None, "absent")
    assert copy_envelope(replace(MIRROR, columns=(*MIRROR.columns, ("a.b", "int")))) == (9, "c")
    assert copy_envelope(replace(old, columns=(), id="started by an older member")) == (9, "c")


@pytest.mark.parametrize(("days", "files"), [(DAILY_FILES_MAX, DAILY_FILES_MAX), (DAILY_FILES_MAX + 1, 1), (600, 1)])
def test_a_backfill_writes_few_files(catalog, days, files):
    topic = FakeTopic()
    for number in range(1200):
        topic.produce(number, partition=number // 300, time_ms=number % days * DAY_MS)
    table = copy(catalog, topic, MIRROR).table
    assert (len(table.scan().plan_files()), read_ids(table)) == (files, [*range(1200)])
    assert read_ids(table, row_filter="_timestamp < '1970-01-02T00:00:00+00:00'") == [*range(0, 1200, days)]
    assert [field.name for field in table.spec().fields] == ["_day"]
    times = pq.read_table(catalog.path(table.scan().plan_files()[0].file.file_path))["_timestamp"].to_pylist()
    assert times == sorted(times)


@pytest.mark.parametrize("commit", range(3), ids=["new column", "new spec", "snapshot"])
@pytest.mark.parametrize("is_applied", [False, True])
def test_a_crash_at_any_commit_of_a_backfill_leaves_each_record_once(catalog, topic, commit, is_applied):
    copy(catalog, topic, MIRROR)
    for day in range(2, DAILY_FILES_MAX + 3):
        topic.produce(day, time_ms=day * DAY_MS)
    mirror = replace(MIRROR, columns=(*MIRROR.columns, ("a.b", "time")), id="second")
    (catalog.after_commit if is_applied else catalog.before_commit).extend([*[lambda: None] * commit, lambda: 1 / 0])
    with pytest.raises(ZeroDivisionError):
        copy(catalog, topic, mirror)
    table = copy(catalog, topic, mirror).table
    assert (read_ids(table), len(table.specs())) == ([*range(DAILY_FILES_MAX + 3)], 2)


def test_unpartitioned_files_are_compacted_beside_daily_ones(catalog, topic):
    copy(catalog, topic, MIRROR)
    for _ in range(5):
        for day in range(-1, DAILY_FILES_MAX):
            topic.produce(day, time_ms=max(-1, day * DAY_MS))
        table = copy(catalog, topic, MIRROR).table
    before = table.scan().to_arrow().sort_by("_offset")
    assert (compact(table, now_ms()), len(table.specs())) == ((5, 1), 2)
    assert table.scan().to_arrow().sort_by("_offset").to_pylist() == before.to_pylist()


def test_the_schema_property_is_limited_before_it_is_parsed(catalog, topic):
    widest = replace(MIRROR, columns=tuple((f"c{number}", "decimal(9,2)") for number in range(COLUMNS_MAX)))
    table = copy(catalog, FakeTopic(), widest).table
    text = table.properties[SCHEMA_PROPERTY]
    table.transaction().set_properties({SCHEMA_PROPERTY: f"{text},more:int"}).commit_transaction()
    with pytest.raises(MirrorFailed, match=f"more than {COLUMNS_MAX} columns"):
        copy(catalog, topic, widest)


def definition(schema):
    columns = [{"name": name, "type": kind} for name, kind in split_schema(schema)]
    return pb.Mirror(topic="orders", table="db.t", columns=columns)


async def start_mirror_of_table(is_supported=local_catalog.is_upgraded):
    rest = local_catalog.LocalCatalog()
    schema = {"type": "struct", "fields": [{"id": 1, "name": "id", "type": "long", "required": False}]}
    await rest.create(schema=schema, properties={"orrery.topic": "orders", "orrery.schema": "id:long"})
    api = MirrorsApi(rest.catalog, None, SystemRandomness(), is_supported)
    await api.start_mirror(definition("id:long"), Caller())
    return rest, api, dict((await rest.catalog.read()).mirrors)


@pytest.mark.parametrize(
    ("schema", "message"),
    [("id:string", "has the type long"), ("name:string", "lacks the column id"), ("id:lng", "must be one of")],
)
async def test_an_invalid_definition_leaves_the_running_mirror_alone(schema, message):
    rest, api, running = await start_mirror_of_table()
    with pytest.raises(CatalogError, match=message):
        await api.start_mirror(definition(schema), Caller())
    assert (await rest.catalog.read()).mirrors == running


async def test_the_reason_for_a_rejection_needs_the_read_grant():
    rest, api, _ = await start_mirror_of_table()
    log_in(rest, Grant("tables", ("write",)))
    with pytest.raises(CatalogError, match="the cause requires the read grant"):
        await api.start_mirror(definition("name:string"), caller_of(rest))


async def test_declared_units_wait_for_all_members():
    async def is_supported(feature):
        return False

    _, _, running = await start_mirror_of_table(is_supported)
    assert running["db.t"][0].decoding == EXTENDED_DECODING


def test_only_an_unpartitioned_equality_delete_reaches_a_backfill(catalog, topic, monkeypatch):
    copy(catalog, topic, MIRROR)
    for day in range(DAILY_FILES_MAX + 1):
        topic.produce(2 + day, time_ms=day * DAY_MS)
    table = copy(catalog, topic, MIRROR).table
    delete_rows(table, monkeypatch, ids=[2], partition=Record(0))
    delete_rows(table, monkeypatch, ids=[0, 3], spec_id=1)
    rows = run_query(catalog, "SELECT id FROM db.t WHERE id < 5 ORDER BY id", str(catalog.root))
    assert rows["id"].to_pylist() == [1, 2, 4]
