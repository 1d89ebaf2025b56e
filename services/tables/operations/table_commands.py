"""The subcommands of `orrery tables` that read a table's files, and therefore need the `tables` extra."""

import sys
import time
from collections.abc import Sequence
from contextlib import AbstractContextManager, closing, nullcontext
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import pyarrow as pa
from pyiceberg.exceptions import CommitFailedException, NoSuchTableError, RESTError

from cluster.deployment.topology import client_certificate
from cluster.spec import AWS_REGION
from net.http import HttpClient
from net.security.tls import TlsSection
from plugin.credentials import warn_if_user_token_is_ignored
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.nodes import require_running_service
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient
from runtime.real import EventLoopNet
from runtime.real.memory_limit import MemoryLimit
from runtime.terminal import escape_unprintable, format_size, print_rows
from services.tables.client.catalog import CatalogClient
from services.tables.client.connection import Connection
from services.tables.client.errors import describe_error
from services.tables.maintenance.run import MaintenanceResult, maintain
from services.tables.names import split_full_name
from services.tables.query.dataset import ScanReport
from services.tables.query.description import describe_table
from services.tables.query.engine import QueryError, find_table, run_query, select_version
from services.tables.query.values import format_value, python_values, replace_non_finite

LISTED_ROWS_MAX = 20
_encoder = msgspec.json.Encoder(enc_hook=str)


def local_connection(data_dir: str) -> Connection:
    """Returns the operator's connection to a local cluster. Raises OperatorError if it runs no catalog."""
    directory = ClusterDirectory(data_dir)
    state = directory.require_state()
    api = ServiceApiClient("tables", directory, HttpClient(EventLoopNet()))
    node = next(api.live_nodes(), None)
    if node is None:
        raise OperatorError("no process of tables is running; run `orrery up --services tables`")
    require_running_service(directory, state, "objects")
    warn_if_user_token_is_ignored()
    variables = client_variables_with_secrets(directory, state)
    files = client_certificate(state.certificates)
    return Connection(
        catalog_url=variables["PYICEBERG_CATALOG__DEFAULT__URI"],
        admin_url=f"{'https' if files else 'http'}://{node.address('client')}",
        s3_urls=(variables["AWS_ENDPOINT_URL"],),
        access_key=variables["AWS_ACCESS_KEY_ID"],
        secret_key=variables["AWS_SECRET_ACCESS_KEY"],
        region=AWS_REGION,
        token=variables.get("ORRERY_TOKEN", ""),
        tls=TlsSection(files.certificate, files.key, files.ca) if files else TlsSection(),
    )


def run_table_command(action: str, data_dir: str, *, as_json: bool, memory_limit: int = 0, **options: Any) -> None:
    """Runs `query`, `describe` or `maintain`. Raises OperatorError. `memory_limit` is in MiB; 0 is no limit."""
    if not 0 <= memory_limit < 1 << 40:
        raise OperatorError("--memory-limit must be a number of MiB, or 0 for no limit")
    try:
        catalog = CatalogClient(local_connection(data_dir))
        if action == "query":
            return _query(catalog, memory_limit, as_json=as_json, **options)
        names = split_full_name(options["table"])
        if not names:
            raise OperatorError("name the table as NAMESPACE.NAME; `orrery tables list` shows all")
        table = find_table(catalog, names)
        if action == "describe":
            description = describe_table(table, select_version(table, options["as_of"]))
            if as_json:
                return print(_encoder.encode(description).decode())
            return _print_description(description)
        with _limit_memory(memory_limit):
            result = maintain(table, catalog.io, catalog.metadata_locations, int(time.time() * 1000))
    except NoSuchTableError:
        raise OperatorError(f"there is no table {options['table']}; `orrery tables list` shows all") from None
    except CommitFailedException as error:
        raise OperatorError(f"another writer changed the table; run the command again ({error})") from error
    except BrokenPipeError:
        raise  # The reader of the output has exited, which is not an error.
    except OperatorError:
        raise
    except (QueryError, RESTError) as error:
        raise OperatorError(str(error)) from error
    except Exception as error:  # The catalog accepts more than the libraries do, and they share no base class.
        raise OperatorError(f"cannot {action} {options.get('table', 'the tables')}: {describe_error(error)}") from error
    if as_json:
        return print(_encoder.encode(result).decode())
    return _print_maintenance(result)


def _limit_memory(limit_mib: int, temporary_dir: str = "") -> AbstractContextManager[object]:
    if not limit_mib:
        return nullcontext()
    message = f"orrery: the command needs more than {limit_mib} MiB of memory; raise --memory-limit"
    return closing(MemoryLimit(limit_mib << 20, sys.stderr, message, temporary_dir))


def _print_maintenance(result: MaintenanceResult) -> None:
    if result.compaction_skipped:
        print(escape_unprintable(f"skipped compaction: {result.compaction_skipped}"))
    else:
        print(f"compacted {result.compacted_files} files into {result.written_files}")
    print(f"expired {result.expired_snapshots} snapshots")
    if result.orphan_removal_skipped:
        print(escape_unprintable(f"skipped orphan removal: {result.orphan_removal_skipped}"))
    else:
        print(f"deleted {result.deleted_files} orphan files, and marked {result.marked_files} for a later run")
    for directory in result.unsearched_directories:
        print(escape_unprintable(f"kept all files in {directory}, which is outside the table's directory"))


def _query(catalog: CatalogClient, limit_mib: int, sql: str, as_of: str, *, explain: bool, as_json: bool) -> None:
    reports: list[ScanReport] = []
    with TemporaryDirectory(prefix="orrery-query-") as spill_dir, _limit_memory(limit_mib, spill_dir):
        # DuckDB gets half of the memory. The rest is for the scans and the result.
        spill_bytes = (limit_mib << 20) // 2
        result = run_query(catalog, sql, spill_dir, as_of, reports if explain else None, spill_bytes)
        _print_result(result, reports, explain=explain, as_json=as_json)


def _print_result(result: pa.Table, reports: list[ScanReport], *, explain: bool, as_json: bool) -> None:
    columns = [python_values(column) for column in result.columns]
    rows = list(zip(*columns, strict=True))
    if as_json:
        names = []
        for index, name in enumerate(result.column_names):
            is_duplicate = name in result.column_names[:index]
            names.append(f"{name}_{index}" if is_duplicate else name)
        objects = [dict(zip(names, map(replace_non_finite, row), strict=True)) for row in rows]
        print(_encoder.encode({"rows": objects, "scans": reports} if explain else objects).decode())
        return
    # Column names can repeat, so the cells are keyed by their index.
    keys = [str(index) for index in range(len(columns))]
    cells = [dict(zip(keys, map(format_value, row), strict=True)) for row in rows]
    print_rows(cells, as_json=False, heads=result.column_names)
    for report in reports:
        lines = [
            f"scan of {report.table}, snapshot {report.snapshot_id or '-'}",
            f"  filter      {report.filter or '-'}",
            f"  columns     {len(report.columns)} of {report.columns_total}: {', '.join(report.columns)}",
            f"  files       {report.files} of {report.files_total}, with {report.delete_files} delete files",
            f"  row groups  {report.row_groups} of {report.row_groups_total} in these files",
            f"  bytes       {format_size(report.bytes)} of {format_size(report.bytes_total)}",
        ]
        print("", *map(escape_unprintable, lines), sep="\n")


def _print_description(description: dict[str, Any]) -> None:
    partitioning = ", ".join(description["partitioning"]) or "nothing"
    summary = f"{description['table']}: format {description['format_version']}, partitioned by {partitioning}"
    print(escape_unprintable(summary), escape_unprintable(description["location"]), sep="\n")
    for section in ("columns", "snapshots", "files"):
        rows: Sequence[dict[str, object]] = description[section]
        shown = rows if section == "columns" else rows[:LISTED_ROWS_MAX]
        hint = " (--json shows all)" if len(shown) < len(rows) else ""
        print(f"\n{len(rows)} {section}{hint}")
        print_rows(shown, as_json=False)
