"""Rows of PostgreSQL reach `orrery tables query` through Debezium and a mirror: `make tables-debezium`.

Method: Kafka Connect runs Debezium's connector against the `postgres` service. The test inserts, updates and deletes
rows. The mirrored table must then have the values that PostgreSQL itself returns, with the declared types. PyIceberg
reads the table before and after `orrery tables maintain`.
"""

import json
import math
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec
import psycopg
import pytest
from psycopg.rows import dict_row
from pyiceberg.catalog.rest import RestCatalog

from tests.conformance.clients import java_class_path
from tests.conformance.clusters import OrreryCluster
from tests.conformance.postgres import debezium
from tests.conformance.postgres.debezium.connect import NAME, Connect
from tests.conformance.tables.mirrors import wait_for_mirror

TOPIC = f"{NAME}.public.orders"
TABLE = f"topics.{NAME}_public_orders"
COLUMNS = {
    "id": ("bigint PRIMARY KEY", "long", ""),
    "source": ("text", "string", ""),  # Debezium's envelope has a field of this name.
    "paid": ("boolean", "boolean", ""),
    "total": ("numeric(12,2)", "decimal(12,2)", "/base64"),
    "rate": ("numeric", "decimal(38,20)", ""),
    "weight": ("double precision", "double", ""),
    "due": ("date", "date", ""),
    "opens": ("time(3)", "time", "/ms"),
    "closes": ("time", "time", "/us"),
    "created": ("timestamp(3)", "timestamp", "/ms"),
    "updated": ("timestamp", "timestamp", "/us"),
    "shipped": ("timestamptz", "timestamptz", ""),
    "label": ("bytea", "binary", ""),
}
"""Each column's type in PostgreSQL and in the mirror, and the suffix that it needs in a record without a schema."""
VALUES = (
    "'Größe ☃', true, -1234567890.12, 3.14159265358979323846, 0.1, '2024-02-29', '08:30:00.123', '23:59:59.999', "
    "'2024-02-29 12:00:00.123', '2024-02-29 12:00:00.456', '2024-02-29 12:00:00.123456+05:30', '\\x00ff'",
    "'', false, 0, -100, '-Infinity', '1969-12-31', '00:00', '00:00:00.001', "
    "'1969-12-31 23:59:59.999', '1970-01-20 00:00:00', '1901-01-01 00:00:00+00', ''",
    ", ".join(["NULL"] * (len(COLUMNS) - 1)),
)
CURRENT_ROWS = f"""
    SELECT {", ".join(COLUMNS)} FROM {TABLE} WHERE _op IS NOT NULL
    QUALIFY row_number() OVER (PARTITION BY _key ORDER BY _offset DESC) = 1 AND _op <> 'd' ORDER BY id"""
"""The query of docs/mirror-columns.md."""
SETTINGS = {
    "defaults": {},
    "no schemas": {
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
    },
    "Connect's types": {"time.precision.mode": "connect", "decimal.handling.mode": "string"},
    "nanoseconds": {"time.precision.mode": "nanoseconds"},
    "ISO 8601": {"time.precision.mode": "isostring"},
}

pytestmark = pytest.mark.timeout(900)


class Pipeline:
    """A cluster with PostgreSQL, a broker and a catalog."""

    def __init__(self, cluster: OrreryCluster, folder: Path, database: psycopg.Connection[Any]) -> None:
        self.cluster = cluster
        self.folder = folder
        self.database = database
        self.variables = json.loads(cluster.command("env", "--json"))

    def query(self, sql: str) -> Any:
        return json.loads(self.cluster.command("tables", "query", "--json", sql))

    def wait_for_rows(self, connect: Connect, count: int) -> None:
        def has_rows(status: dict[str, Any]) -> bool:
            assert (connect.failure(), status["state"] == "failed") == ("", False)
            return bool(status["rows"] >= count)

        wait_for_mirror(self.folder, TABLE, has_rows)

    def read_with_pyiceberg(self) -> list[dict[str, Any]]:
        variables = self.variables
        settings = {
            "uri": variables["PYICEBERG_CATALOG__DEFAULT__URI"],
            "s3.endpoint": variables["AWS_ENDPOINT_URL"],
            "s3.access-key-id": variables["AWS_ACCESS_KEY_ID"],
            "s3.secret-access-key": variables["AWS_SECRET_ACCESS_KEY"],
        }
        with RestCatalog("default", **settings) as catalog:
            return list(catalog.load_table(TABLE).scan().to_arrow().sort_by("_offset").to_pylist())


@contextmanager
def start_pipeline(folder: Path, settings: dict[str, str]) -> Iterator[tuple[Pipeline, Connect]]:
    """Starts a cluster, and creates a table with one row for the connector's snapshot."""
    class_path = java_class_path("debezium", Path(debezium.__path__[0]))
    options = ["--profile", "small"]
    with closing(OrreryCluster(folder / "cluster", services="postgres,broker,tables", options=options)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        with psycopg.connect(variables["DATABASE_URL"], autocommit=True, row_factory=dict_row) as database:
            columns = ", ".join(f"{name} {types[0]}" for name, types in COLUMNS.items())
            database.execute(f"CREATE TABLE orders ({columns}, details jsonb)")
            database.execute(f"""INSERT INTO orders VALUES (1, {VALUES[0]}, '{{"city": "Oslo"}}')""")
            connect = Connect(class_path, folder, variables)
            connect.connector |= settings
            connect.start()
            try:
                yield Pipeline(cluster, folder / "cluster", database), connect
            finally:
                connect.kill()


def as_printed(value: object) -> object:
    """Returns a value of PostgreSQL as `orrery tables query --json` prints it, except for decimals."""
    if isinstance(value, datetime) and value.tzinfo:
        value = value.astimezone(UTC)
    if isinstance(value, Decimal):
        return value
    return "-Infinity" if value == -math.inf else msgspec.to_builtins(value)


@pytest.mark.parametrize("mode", SETTINGS)
def test_changes_reach_a_query_with_typed_columns(mode: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    has_schemas = mode != "no schemas"
    declared = [f"{name}:{kind}{'' if has_schemas else suffix}" for name, (_, kind, suffix) in COLUMNS.items()]
    declared += ["details.city:string", "lsn=payload.source.lsn:long"] if has_schemas else []
    with start_pipeline(tmp_path, SETTINGS[mode]) as (pipeline, connect):
        pipeline.cluster.command("tables", "mirror", TOPIC, "--schema", ",".join(declared), "--interval", "1")
        pipeline.wait_for_rows(connect, 1)
        changes = [
            (f"INSERT INTO orders VALUES (2, {VALUES[1]}), (3, {VALUES[2]})", [("c", 2), ("c", 3)]),
            (f"INSERT INTO orders VALUES (4, {VALUES[0]})", [("c", 4)]),
            ("UPDATE orders SET total = total + 0.01, paid = NULL WHERE id = 1", [("u", 1)]),
            ("DELETE FROM orders WHERE id = 4", [("d", 4), (None, None)]),
            ("UPDATE orders SET id = 5 WHERE id = 3", [("d", 3), (None, None), ("c", 5)]),
        ]
        events: list[tuple[str | None, int | None]] = [("r", 1)]
        for statement, expected in changes:  # Each statement's events are a commit, so that there are files to combine.
            pipeline.database.execute(statement)
            events += expected
            pipeline.wait_for_rows(connect, len(events))

        log = pipeline.query(f"SELECT _op, id, _error, _value FROM {TABLE} ORDER BY _offset")
        assert [tuple(row.values()) for row in log] == [(*event, None, None) for event in events]
        source = pipeline.database.execute(f"SELECT {', '.join(COLUMNS)} FROM orders ORDER BY id").fetchall()
        printed = pipeline.query(CURRENT_ROWS)
        for row in printed:
            row |= {name: row[name] and Decimal(row[name]) for name in ("total", "rate")}
        assert printed == [{name: as_printed(value) for name, value in row.items()} for row in source]
        description = json.loads(pipeline.cluster.command("tables", "describe", "--json", TABLE))
        types = {column["name"]: column["type"].replace(" ", "") for column in description["columns"]}
        assert {name: types[name] for name in COLUMNS} == {name: kind for name, (_, kind, _) in COLUMNS.items()}

        before = pipeline.read_with_pyiceberg()
        latest = {row["id"]: {name: row[name] for name in COLUMNS} for row in before}
        assert [latest[row["id"]] for row in source] == source
        if has_schemas:
            assert (before[0]["details_city"], before[-1]["lsn"] > before[0]["lsn"]) == ("Oslo", True)
        assert json.loads(pipeline.cluster.command("tables", "maintain", "--json", TABLE))["compacted_files"] >= 5
        assert pipeline.read_with_pyiceberg() == before

        # Iceberg has no infinite time. The record is kept, with its operation.
        pipeline.database.execute("UPDATE orders SET shipped = 'infinity' WHERE id = 1")
        pipeline.wait_for_rows(connect, len(events) + 1)
        last = pipeline.read_with_pyiceberg()[-1]
        assert (last["_op"], last["_error"].partition(":")[0], b"infinity" in last["_value"]) == ("u", "shipped", True)
