"""SQL queries: pruning, time travel, delete files, and DuckDB's isolation."""

import json
from decimal import Decimal
from types import SimpleNamespace
from urllib.parse import parse_qsl

import duckdb
import pyarrow as pa
import pytest
from google.protobuf.json_format import MessageToDict
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.partitioning import PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.transforms import VoidTransform
from pyiceberg.types import DecimalType, LongType, NestedField, StringType

from cluster.pb.orrery.tables.v1.tables_pb2 import ListTablesRequest
from cluster.pipeline import Caller
from services.tables.api.admin import TablesApi
from services.tables.operations import table_commands
from services.tables.operations.views import _find_metadata_location
from services.tables.query.description import describe_table
from services.tables.query.engine import QueryError, run_query
from tests.unit.services.tables import local_catalog
from tests.unit.services.tables.client_fakes import LocalCatalog, append, delete_rows


@pytest.fixture
def catalog(tmp_path):
    return LocalCatalog(tmp_path)


@pytest.fixture(scope="module")
def filled(tmp_path_factory):
    """A catalog whose table has three files of two row groups, with the IDs 0 to 11."""
    catalog = LocalCatalog(tmp_path_factory.mktemp("warehouse"))
    table = catalog.create_table("db.t")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("services.tables.client.data_files.ROW_GROUP_ROWS", 2)
        for start in (0, 4, 8):
            append(table, *range(start, start + 4))
    return catalog


def query(catalog, sql, as_of="", reports=None):
    result = run_query(catalog, sql, str(catalog.root / "spill"), as_of, reports)
    return [tuple(row.values()) for row in result.to_pylist()]


@pytest.mark.parametrize(
    ("condition", "files", "row_groups"),
    [("id = 5", 1, 1), ("id BETWEEN 3 AND 4", 2, 2), ("name > 'n8'", 1, 1), ("id > 99", 0, 0), ("id % 2 = 0", 3, 6)],
)
def test_filters_prune_files_and_row_groups(filled, condition, files, row_groups):
    query(filled, f"SELECT id FROM db.t WHERE {condition}", reports=(reports := []))
    (report,) = reports
    assert (report.files, report.files_total, report.row_groups) == (files, 3, row_groups)
    assert report.columns == (["id", "name"] if "name" in condition else ["id"])


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM db.t",
        "SELECT name, id FROM db.t WHERE id IN (1, 6, 99) OR name IS NULL",
        "SELECT id FROM db.t WHERE id NOT IN (1, 6) AND NOT name < 'n3' AND id <> 7",
        "SELECT id FROM db.t WHERE id > 4.5 AND name LIKE 'n1%'",
        "SELECT a.id, b.id AS other FROM db.t a FULL JOIN (FROM db.t WHERE id < 3) b ON b.id = a.id - 10",
        "WITH t AS (FROM db.t WHERE id < 3) SELECT t.id, b.name FROM t JOIN db.t b ON b.id = t.id + 7",
    ],
)
def test_results_equal_those_on_a_native_table(filled, sql):
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as native:
        native.execute("CREATE SCHEMA db; CREATE TABLE db.t AS SELECT range AS id, 'n' || range AS name FROM range(12)")
        assert sorted(query(filled, sql), key=repr) == sorted(native.sql(sql).fetchall(), key=repr)


def test_filters_on_dotted_and_widened_columns(catalog):
    table = catalog.create_table(
        "db.t", Schema(NestedField(1, "a.b", LongType()), NestedField(2, "m", DecimalType(5, 2)))
    )
    table.append(pa.table({"a.b": [1], "m": [Decimal("1.00")]}, schema_to_pyarrow(table.schema())))
    table.update_schema().update_column("m", DecimalType(20, 2)).commit()
    assert query(catalog, 'SELECT count(*) FROM db.t WHERE "a.b" = 1 AND m < 123456789.5') == [(1,)]


def test_tables_whose_names_duckdb_reserves_or_equates(catalog):
    for number, name in enumerate(["temp.t", "system.t", "db.t", "db.T"]):
        append(catalog.create_table(name, location=f"s3://warehouse/{number}"), number)
    sql = "SELECT t.id AS a, s.id AS b, x.id AS c, y.id AS d FROM temp.t, system.t s, db.t x, db.T y WHERE t.id < 0.5"
    assert query(catalog, sql) == [(0, 1, 2, 3)]


def test_a_missing_metadata_file_is_not_reported_as_a_missing_table(catalog, monkeypatch):
    def load_table(identifier):
        raise NoSuchTableError("NotFoundException: Failed to open input stream")

    monkeypatch.setattr(catalog, "load_table", load_table)
    with pytest.raises(QueryError, match="metadata file"):
        query(catalog, "FROM db.t")


def test_the_command_handles_dotted_names_non_finite_numbers_and_a_closed_pipe(catalog, monkeypatch, capsys):
    def run(action, **options):
        table_commands.run_table_command(action, "", as_json=True, as_of="", **options)
        return json.loads(capsys.readouterr().out)

    def close_pipe(*_, **__):
        raise BrokenPipeError

    monkeypatch.setattr(table_commands, "local_connection", str)
    monkeypatch.setattr(table_commands, "CatalogClient", lambda _: catalog)
    catalog.create_table(("a.b", "c.d"))
    assert run("describe", table="a.b.c.d")["table"] == "a.b.c.d"
    sql = "SELECT 'nan'::double AS a, ['-inf'::double] AS b"
    assert run("query", sql=sql, explain=False) == [{"a": "NaN", "b": ["-Infinity"]}]
    monkeypatch.setattr(table_commands, "_query", close_pipe)
    with pytest.raises(BrokenPipeError):
        run("query")


@pytest.mark.slow
def test_time_travel_uses_the_schema_of_the_snapshot(catalog):
    append(table := catalog.create_table("db.t"), 1, time_ms=1_900_000_000_000)
    first = table.current_snapshot().snapshot_id
    table.manage_snapshots().create_tag(first, "v1").commit()
    table.update_schema().rename_column("name", "label").commit()
    table.update_schema().add_column("name", StringType()).commit()
    append(table, 2, time_ms=1_900_000_060_000)
    assert query(catalog, "SELECT * FROM db.t ORDER BY id") == [(1, "n1", None), (2, None, "n2")]
    for version in (str(first), "v1", "2030-03-17T17:47"):
        assert query(catalog, "SELECT * FROM db.t WHERE name = 'n1'", version) == [(1, "n1")]
    for version in ("7", "v2", "2020-01-01"):
        with pytest.raises(QueryError, match="has no snapshot"):
            query(catalog, "FROM db.t", version)


def test_position_and_equality_deletes_are_applied(catalog, monkeypatch):
    file = append(table := catalog.create_table("db.t"), 1, 2, 3, 4)
    delete_rows(table, monkeypatch, file=file, positions=[0])
    delete_rows(table, monkeypatch, ids=[2, 3])
    append(table, 3)
    assert query(catalog, "SELECT name FROM db.t ORDER BY name") == [("n3",), ("n4",)]
    assert query(catalog, "SELECT count(*) FROM db.t WHERE id < 4") == [(1,)]


def test_an_equality_delete_whose_partition_fields_are_void_applies_to_all_specs(catalog, monkeypatch):
    table = catalog.create_table("db.t", partition_spec=PartitionSpec(PartitionField(2, 1000, VoidTransform(), "gone")))
    table.update_spec().remove_field("gone").commit()
    table.append(pa.table({"id": [1, 2], "name": ["a", "b"]}))
    delete_rows(table, monkeypatch, ids=[1])
    assert query(catalog, "SELECT id FROM db.t") == [(2,)]


async def test_the_console_finds_a_table_with_dots_in_its_names():
    rest = local_catalog.LocalCatalog()
    await rest.ok("POST", "namespaces", {"namespace": ["a.b"]})
    created = await rest.ok("POST", "namespaces/a.b/tables", {"name": "c.d", "schema": local_catalog.SCHEMA})

    async def request(target):
        token = dict(parse_qsl(target.partition("?")[2]))["page_token"]
        page = await TablesApi(rest.catalog).list_tables(ListTablesRequest(page_token=token, limit=1), Caller())
        return {"tables": [MessageToDict(each, preserving_proto_field_name=True) for each in page.tables]}

    found = [await _find_metadata_location(SimpleNamespace(request=request), name) for name in ("a.b.c.d", "a.b.c")]
    assert found == [created["metadata-location"], None]


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ("SELEC 1", "syntax error"),
        ("FROM db.missing", "there is no table db.missing"),
        ("DROP VIEW db.t", "one SELECT"),
        ("SELECT 1; SELECT 2", "one SELECT"),
        ("FROM db.t AT (VERSION => 1)", "--as-of"),
        ("FROM read_text('{root}/file')", "disabled by configuration"),
    ],
)
def test_errors(filled, sql, message):
    with pytest.raises(QueryError, match=message):
        query(filled, sql.format(root=filled.root))


def test_duckdb_cannot_load_extensions_or_leave_the_process(filled):
    names = ("autoinstall_known_extensions", "autoload_known_extensions", "enable_external_access")
    assert query(filled, "SELECT " + ", ".join(f"current_setting('{name}')" for name in names)) == [(False,) * 3]


def test_a_manifest_cannot_name_a_local_file(filled):
    with pytest.raises(ValueError, match="not in the object store"):
        filled.io.new_input(f"file://{filled.root}/file")


def test_the_description_combines_the_statistics_of_all_files(filled):
    table = filled.load_table("db.t")
    description = describe_table(table, table.metadata)
    assert [(each["nulls"], each["min"], each["max"]) for each in description["columns"]] == [
        (0, "0", "11"),
        (0, "n0", "n9"),
    ]
    assert sorted((each["rows"], each["references"]) for each in description["snapshots"]) == [
        (4, []),
        (8, []),
        (12, ["main"]),
    ]
    assert [each["rows"] for each in description["files"]] == [4, 4, 4]


def test_a_table_of_format_1_is_described(catalog):
    table = catalog.create_table("db.old", properties={"format-version": "1"})
    append(table, 1)
    assert [each["content"] for each in describe_table(table, table.metadata)["files"]] == ["data"]


def test_types_that_arrow_lacks_are_text(catalog):
    sql = f"SELECT {2**128 - 1}::UHUGEINT AS a, TIMETZ '10:00:00+02' AS b, ['101'::BIT] AS c, 7::BIGNUM AS d, 1 AS e"
    assert query(catalog, sql) == [(str(2**128 - 1), "10:00:00+02", "[101]", "7", 1)]
