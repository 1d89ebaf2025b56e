"""Runs one SELECT statement in an embedded DuckDB that has no access to files, the network or extensions."""

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from typing import Any

import duckdb
import pyarrow as pa
from pyiceberg.catalog import Catalog
from pyiceberg.exceptions import NoSuchNamespaceError, NoSuchTableError, ValidationError
from pyiceberg.table import Table
from pyiceberg.table.metadata import TableMetadata

from services.tables.client.errors import describe_error
from services.tables.errors import NOT_FOUND
from services.tables.query.conversion import to_arrow
from services.tables.query.dataset import ScanReport, TableDataset

_SETTINGS: dict[str, Any] = {
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_community_extensions": False,
    "python_enable_replacements": False,
}
_RESERVED_SCHEMAS = ("information_schema", "memory", "pg_catalog", "system", "temp")
_PURE_TABLE_FUNCTIONS = ("generate_series", "json_each", "json_tree", "range", "unnest")
"""Others, such as `enable_logging` and `query`, can change settings or run SQL that was not checked."""


class QueryError(Exception):
    """A query is invalid or has failed."""


def run_query(
    catalog: Catalog,
    sql: str,
    spill_dir: str,
    as_of: str = "",
    reports: list[ScanReport] | None = None,
    spill_bytes: int = 0,
    *,
    rows_max: int | None = None,
    is_trusted: bool = True,
    is_for_display: bool = False,
) -> pa.Table:
    """Returns the result of a query whose tables are named `NAMESPACE.TABLE`. Raises QueryError.

    `as_of` selects a version of every table, as `select_version` describes. `reports` receives one entry per scan.
    `spill_bytes` replaces DuckDB's default limit on its own memory, above which it writes to `spill_dir`.
    If that is empty, the query fails instead. An untrusted query can call only table functions without side effects.
    `to_arrow` describes `is_for_display`.
    """
    settings = {"temp_directory": spill_dir}
    if spill_bytes:
        settings["memory_limit"] = f"{spill_bytes}B"
    datasets: list[TableDataset] = []
    try:
        with duckdb.connect(config=_SETTINGS | settings) as database:
            database.execute("SET enable_external_access = false; SET TimeZone = 'UTC'; SET lock_configuration = true")
            tree = _parse_select(database, sql)
            if not is_trusted:
                _reject_table_functions(tree)
            references = list(_table_references(tree))
            is_rewritten = False
            names = [(reference["schema_name"], reference["table_name"]) for reference in references]
            # DuckDB's names are case-insensitive, so tables whose names differ only in case cannot both be views.
            spelling_counts = Counter((namespace.lower(), name.lower()) for namespace, name in set(names))
            for number, (namespace, name) in enumerate(sorted(set(names))):
                table = find_table(catalog, [(namespace, name)])
                scan = f"iceberg_scan_{number}"
                dataset = TableDataset(f"{namespace}.{name}", select_version(table, as_of), table.io, reports)
                if not dataset.schema.names:
                    raise QueryError(f"{namespace}.{name} has no columns")
                datasets.append(dataset)
                database.register(scan, dataset)
                is_unambiguous = spelling_counts[namespace.lower(), name.lower()] == 1
                if is_unambiguous and namespace.lower() not in _RESERVED_SCHEMAS:
                    database.execute(f"CREATE SCHEMA IF NOT EXISTS {_quote(namespace)}")
                    database.execute(f"CREATE VIEW {_quote(namespace)}.{_quote(name)} AS FROM {scan}")
                    continue
                # DuckDB cannot have a view of this name, so the statement is changed to name the scan itself.
                for reference, full_name in zip(references, names, strict=True):
                    if full_name == (namespace, name):
                        _redirect_reference(reference, scan, name)
                is_rewritten = True
            if is_rewritten:
                ((sql,),) = database.execute("SELECT json_deserialize_sql(?)", [json.dumps(tree)]).fetchall()
            relation = database.sql(_without_terminator(sql))
            if rows_max is not None:
                relation = relation.limit(rows_max)
            return to_arrow(relation, is_for_display=is_for_display)
    except duckdb.Error as error:
        scan_failure = next((dataset.failure for dataset in datasets if dataset.failure), "")
        message, _, _ = str(error).partition("\n\nAt:")
        raise QueryError(scan_failure or message) from error


def _parse_select(database: duckdb.DuckDBPyConnection, sql: str) -> Any:
    """Returns DuckDB's syntax tree of `sql`. Raises QueryError unless it is one SELECT statement."""
    ((text,),) = database.execute("SELECT json_serialize_sql(?)", [sql]).fetchall()
    tree = json.loads(text)
    if tree["error"] and tree["error_type"] == "parser":
        raise QueryError(tree["error_message"])
    if tree["error"] or len(tree["statements"]) != 1:
        raise QueryError("the query must be one SELECT statement")
    return tree


def _redirect_reference(reference: dict[str, Any], scan: str, table_name: str) -> None:
    """Changes a table's node in the syntax tree to read from `scan`. The table's name becomes the default alias."""
    reference.update(schema_name="", table_name=scan, alias=reference["alias"] or table_name)
    if "qualified_name" in reference:  # Only newer versions of DuckDB have this field.
        reference["qualified_name"] = {"path": [scan]}


def _without_terminator(sql: str) -> str:
    """Removes the semicolon and the comments after a statement, because `limit` makes the text a subquery."""
    text = sql.encode()
    token_starts = [start for start, kind in duckdb.tokenize(sql) if kind.name != "comment"]
    while token_starts and text.startswith(b";", token_starts[-1]):
        text = text[: token_starts.pop()]
    return text.decode()


def find_table(catalog: Catalog, names: Sequence[tuple[str, str]]) -> Table:
    """Loads the first table that exists of `names`, whose namespaces have dots between levels. Raises QueryError."""
    for namespace, name in names:
        # A dot either separates the levels of the namespace or is part of its name.
        for levels in dict.fromkeys([tuple(namespace.split(".")), (namespace,)]):
            try:
                return catalog.load_table((*levels, name))
            except (NoSuchTableError, NoSuchNamespaceError) as error:
                if str(error).startswith(NOT_FOUND):  # pyiceberg has one exception for every 404.
                    raise QueryError(f"the metadata file of {namespace}.{name} is missing: {error}") from None
            except (TypeError, ValueError, ValidationError) as error:
                reason = describe_error(error)
                raise QueryError(f"the metadata of {namespace}.{name} is not supported: {reason}") from error
    raise QueryError(f"there is no table {'.'.join(names[0])}; `orrery tables list` shows all")


def select_version(table: Table, as_of: str) -> TableMetadata:
    """Returns the metadata with the snapshot that a branch, tag, snapshot ID or time (default zone: UTC) selects."""
    metadata = table.metadata
    if not as_of:
        return metadata
    snapshot = metadata.snapshot_by_name(as_of)
    if snapshot is None and as_of.isdecimal():
        snapshot = metadata.snapshot_by_id(int(as_of))
    elif snapshot is None:
        try:
            time = datetime.fromisoformat(as_of)
        except ValueError:
            pass
        else:
            time = time.replace(tzinfo=time.tzinfo or UTC)
            snapshot = table.snapshot_as_of_timestamp(round(time.timestamp() * 1000))
    if snapshot is None:
        name = ".".join(table.name())
        raise QueryError(f"{name} has no snapshot for {as_of!r}; `orrery tables describe {name}` lists its snapshots")
    # A branch has the table's current schema. Any other version has the schema with which it was written.
    is_branch = as_of in metadata.refs and metadata.refs[as_of].snapshot_ref_type == "branch"
    schema_id = metadata.current_schema_id if is_branch or snapshot.schema_id is None else snapshot.schema_id
    if metadata.schema_by_id(schema_id) is None:
        raise QueryError(f"the schema {schema_id} of snapshot {snapshot.snapshot_id} is no longer in the table")
    return metadata.model_copy(update={"current_snapshot_id": snapshot.snapshot_id, "current_schema_id": schema_id})


def _table_references(node: object) -> Iterator[dict[str, Any]]:
    """Yields the node of each qualified table in DuckDB's syntax tree."""
    if isinstance(node, dict) and node.get("type") == "BASE_TABLE" and node["schema_name"]:
        if node["catalog_name"]:
            raise QueryError(f'quote a nested namespace: "{node["catalog_name"]}.{node["schema_name"]}".TABLE')
        if node.get("at_clause"):
            raise QueryError("the AT clause is not supported; use --as-of")
        yield node
    elif isinstance(node, dict | list):
        children = node.values() if isinstance(node, dict) else node
        for child in children:
            yield from _table_references(child)


def _reject_table_functions(node: object) -> None:
    if isinstance(node, dict) and node.get("type") == "TABLE_FUNCTION":
        name = node["function"].get("function_name", "")
        if name.lower() not in _PURE_TABLE_FUNCTIONS:
            allowed = ", ".join(_PURE_TABLE_FUNCTIONS)
            raise QueryError(f"the table function {name} is not allowed; the allowed ones are {allowed}")
    if isinstance(node, dict | list):
        children = node.values() if isinstance(node, dict) else node
        for child in children:
            _reject_table_functions(child)


def _quote(identifier: str) -> str:
    return '"' + identifier.replace('"', '""') + '"'
