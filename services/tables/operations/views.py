"""The console's views of mirrors, and of each table's schema, snapshots, files and column statistics."""

import asyncio
import sys
from contextlib import suppress
from functools import partial
from typing import Any
from urllib.parse import urlencode

import msgspec

from net.http import HttpError
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, ApiView, Row, RowDetails, RowPage, View, ViewQuery
from services.tables.names import SEPARATOR, split_full_name
from services.tables.operations.command import MIRRORS_PATH, parse_mirror, status_row

DESCRIBE_TIMEOUT_S = 120.0
_SECTIONS = {
    "Schema": ("columns", ("name", "type", "required")),
    "Column statistics": ("columns", ("name", "nulls", "min", "max", "bytes")),
    "Snapshots": ("snapshots", ("id", "time", "operation", "rows", "references")),
    "Files": ("files", ("path", "content", "partition", "rows", "bytes")),
}
"""For each section title, the key of a list in the output of `orrery tables describe --json`, and its fields."""


class TableContentsView(View):
    """A browser with one folder per table. It reads manifests from the object store, so it needs the operator's key."""

    title = "Schemas, snapshots and files"
    none = "There are no tables."
    heads = ("Name", "Entries")
    has_details = needs_key = True

    def __init__(self) -> None:
        self._cached_location = ""
        """The metadata location of the last table that was opened, or empty if there is none."""
        self._cached_description: Any = None
        """The description of the table at `_cached_location`."""
        self._describing = asyncio.Lock()

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        if not asked.folder:
            page = await api.request(f"/v1/tables/tables?{urlencode({'page_token': asked.start})}")
            names = [_full_name(table) for table in page["tables"] if table["kind"] == "table"]
            folders = [Row(name, ("",), name) for name in names if name.startswith(asked.prefix)]
            return RowPage(folders, page["next_page_token"])
        description = await self._describe(api, asked.folder)
        rows = []
        if description:
            for title, (field, _) in _SECTIONS.items():
                entry_count = len(description[field])
                rows.append(Row(title, (f"{entry_count:,}",)))
        details = None
        if description and asked.opened in _SECTIONS:
            field, columns = _SECTIONS[asked.opened]
            entries = description[field]
            cells = [[_format_cell(entry[column]) for column in columns] for entry in entries[:PAGE]]
            note = f"and {len(entries) - PAGE:,} more" if len(entries) > PAGE else ""
            details = RowDetails([column.capitalize() for column in columns], cells, note=note)
        return RowPage([Row("..", ("",), ""), *rows], note=asked.folder, details=details)

    async def _describe(self, api: ServiceApiClient, name: str) -> Any:
        """Returns the description of a table, or None if it does not exist."""
        location = await _find_metadata_location(api, name)
        async with self._describing:
            if location is None:
                return None
            if self._cached_location != location:
                self._cached_description = await _run_describe(str(api.directory.root), name)
                self._cached_location = location
            return self._cached_description


async def _find_metadata_location(api: ServiceApiClient, name: str) -> str | None:
    for namespace, short_name in split_full_name(name):
        # A dot either separates the levels of the namespace or is part of its name.
        for key in dict.fromkeys([namespace.replace(".", SEPARATOR), namespace]):
            query = urlencode({"page_token": f"{key}\x01{short_name}", "limit": 1})
            page = await api.request(f"/v1/tables/tables?{query}")
            for table in page["tables"]:
                if _full_name(table) == name:
                    return str(table["metadata_location"])
    return None


async def _run_describe(data_dir: str, table: str) -> Any:
    """Runs `orrery tables describe` in a subprocess, so that the console does not keep pyarrow in memory."""
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "orrery.main", "tables", "describe", "--json", "--data-dir", data_dir, "--", table),
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )
    try:
        output, errors = await asyncio.wait_for(process.communicate(), DESCRIBE_TIMEOUT_S)
    except TimeoutError:
        raise HttpError(504, f"reading the manifests of {table} took too long") from None
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise HttpError(502, errors[-500:].decode(errors="replace"))
    return msgspec.json.decode(output)


def _full_name(table: dict[str, Any]) -> str:
    return f"{table['namespace']}.{table['name']}"


def _format_cell(value: object) -> str:
    if isinstance(value, list):
        return ", ".join(value)
    if value is None:
        return ""
    if type(value) is int:
        return f"{value:,}"
    return str(value)


def _mirror_cell(column: str, mirror: dict[str, Any]) -> object:
    return status_row(parse_mirror(mirror))[column]


VIEWS = (
    ApiView(
        "Mirrors",
        MIRRORS_PATH,
        "mirrors",
        {
            column.capitalize(): partial(_mirror_cell, column)
            for column in ("table", "topic", "state", "lag", "rows", "committed", "error")
        },
        none="There are no mirrors.",
    ),
    TableContentsView(),
)
