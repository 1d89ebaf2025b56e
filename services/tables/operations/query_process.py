"""Runs one query of the console. It is a process of its own, so that a limit on time or memory can end it.

The standard input has a `QueryRequest`. The standard output has the result that `orrery/console/page/query.js`
displays or, if the exit status is not 0, an error message.
"""

import signal
import sys
from contextlib import closing

import msgspec
import pyarrow as pa
from pyiceberg.exceptions import RESTError

from plugin.page_calls import Value
from plugin.query_results import ROWS_MAX, ResultRows, cell_bytes_max
from runtime.real.memory_limit import MemoryLimit
from services.tables.client.catalog import CatalogClient
from services.tables.client.errors import describe_error
from services.tables.operations.calls import QueryRequest
from services.tables.query.conversion import SQL_TYPE
from services.tables.query.engine import QueryError, run_query
from services.tables.query.values import format_value, python_values

MEMORY_BYTES_MAX = 1 << 30
MESSAGE_CHARACTERS_MAX = 2000


def _encode_result(result: pa.Table) -> bytes:
    result_rows = ResultRows()
    bytes_max = cell_bytes_max(result.num_columns)
    for values in zip(*map(python_values, result.columns), strict=True):
        if result_rows.is_full:
            break
        result_rows.add_row([_to_cell(value, bytes_max) for value in values])
    columns = []
    for column in result.schema:
        sql_type = column.metadata[SQL_TYPE].decode()
        columns.append({"name": _shorten(column.name), "type": _shorten(sql_type)})
    is_cut = len(result_rows.rows) < result.num_rows
    return msgspec.json.encode({"columns": columns, "rows": result_rows.rows, "is_cut": is_cut})


def _to_cell(value: object, bytes_max: int) -> Value | None:
    if value is None:
        return None
    data = value if isinstance(value, bytes) else format_value(value).encode()
    return Value.of(data, bytes_max)


def _shorten(text: str, characters_max: int = 300) -> str:
    return text if len(text) <= characters_max else f"{text[:characters_max]}…"


def main() -> int:
    """Runs the query, and returns the exit status."""
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=QueryRequest)
    signal.alarm(request.timeout_s + 1)  # Ends the process even if the console was killed.
    message = f"the query needs more than {MEMORY_BYTES_MAX >> 20} MiB of memory; use `orrery tables query`"
    with closing(MemoryLimit(MEMORY_BYTES_MAX, sys.stdout, message)):
        try:
            catalog = CatalogClient(request.connection, is_internal=True)
            # DuckDB gets half of the memory, and no directory. The rest is for the scans and the result.
            result = run_query(
                catalog,
                request.sql,
                "",
                spill_bytes=MEMORY_BYTES_MAX // 2,
                rows_max=ROWS_MAX + 1,
                is_trusted=False,
                is_for_display=True,
            )
            output = _encode_result(result)
            status = 0
        except Exception as error:  # noqa: BLE001 - the libraries share no base class
            text = str(error) if isinstance(error, QueryError | RESTError) else describe_error(error)
            if text.startswith("Out of Memory Error"):
                text = message
            output = _shorten(text, MESSAGE_CHARACTERS_MAX).encode(errors="replace")
            status = 1
    sys.stdout.buffer.write(output)
    return status


if __name__ == "__main__":
    sys.exit(main())
