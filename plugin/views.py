"""The lists in the console's sidebar, for state that no page shows, such as nodes, drives and shards.

A service declares its views in `VIEWS` of `services/NAME/operations/views.py`. Most are an `ApiView`, which names a
list in the service's JSON API and the columns to show.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias
from urllib.parse import quote

from msgspec import Struct

from plugin.service_api import ServiceApiClient

PAGE = 100

Cell: TypeAlias = str | Callable[[Any], object]
"""A column's value: the name of a field of the JSON object, or a function of the object."""


class ViewQuery(Struct, frozen=True):
    """The browser's request for one page of a data table."""

    prefix: str = ""
    start: str = ""
    """The pagination cursor: the previous page's `next` value, or empty for the first page."""
    opened: str = ""
    """The name of the row whose details are requested."""
    folder: str = ""
    """The path of the folder that the user is browsing in the console."""


class Row(Struct, frozen=True):
    """One row of a table in a console data view."""

    name: str
    cells: Sequence[str] = ()
    folder: str | None = None
    """The folder that the row opens, or None if it is not a folder."""


class RowDetails(Struct, frozen=True):
    """The details of a row: a table or a text."""

    heads: Sequence[str] = ()
    rows: Sequence[Sequence[str]] = ()
    text: str = ""
    note: str = ""


class RowPage(Struct, frozen=True):
    """One page of the rows of a data table in the console."""

    rows: Sequence[Row]
    next: str = ""
    """The cursor of the next page, or empty on the last page."""
    note: str = ""
    details: RowDetails | None = None


class View(ABC):
    """A paginated table of a service's data in the console."""

    title: str
    none: str
    """The message that the console shows when the table has no rows."""
    heads: Sequence[str]
    has_details: bool
    filter_label: str = "Prefix"
    """The label of the text field whose value is `ViewQuery.prefix`."""
    needs_key: bool = False
    """Whether the service's port requires a secret, so that anonymous visitors must not see the rows."""
    reads_admin_port: bool = False
    """Whether the data comes from an admin port, which requires the `admin` grant."""

    @abstractmethod
    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        """Returns one page of rows. Raises HttpError."""


@dataclass(frozen=True, slots=True)
class ApiTable:
    """A table in a console row's detail view, filled from a service's JSON API response."""

    path: str
    """The URL path to fetch; `{name}` is the selected row's name. If empty, the row itself has the table data."""
    field: str
    """The response field that holds the list."""
    columns: Mapping[str, Cell]

    async def read(self, api: ServiceApiClient, name: str, row: Any) -> RowDetails:
        document = row
        if self.path:
            document = await api.request(self.path.format(name=quote(name, safe="")))
        items = document[self.field]
        note = f"and {len(items) - PAGE:,} more" if len(items) > PAGE else ""
        rows = [_format_cells(item, self.columns) for item in items[:PAGE]]
        return RowDetails(list(self.columns), rows, note=note)


@dataclass(frozen=True)
class ApiView(View):
    """A view of a list from a JSON API, with or without server-side pagination."""

    title: str
    path: str
    """The URL path template. It contains `{prefix}`, and also `{limit}` and `{start}` if the API paginates."""
    field: str
    columns: Mapping[str, Cell]
    """The cell definition of each column, by heading. The first column holds the row's name."""
    none: str
    next: str = ""
    """The response field with the next page's cursor, or empty if the API does not paginate."""
    details: ApiTable | None = None

    @property
    def heads(self) -> Sequence[str]:  # type: ignore[override]  # nobody sets them
        return list(self.columns)

    @property
    def has_details(self) -> bool:  # type: ignore[override]  # nobody sets it
        return self.details is not None

    async def read(self, api: ServiceApiClient, asked: ViewQuery) -> RowPage:
        target = self.path.format(prefix=quote(asked.prefix, safe=""), limit=PAGE, start=quote(asked.start, safe=""))
        response = await api.request(target)
        items = response
        for key in self.field.split("."):
            items = items[key]
        if self.next:
            next_start = response[self.next]
            note = ""
        else:
            items = [item for item in items if self._row_name(item).startswith(asked.prefix)]
            note = f"{len(items):,}"
            start = int(asked.start or 0)
            end = start + PAGE
            next_start = str(end) if len(items) > end else ""
            items = items[start:end]
        opened = next((item for item in items if self._row_name(item) == asked.opened), None)
        details = None
        if self.details and opened:
            details = await self.details.read(api, asked.opened, opened)
        rows = []
        for item in items:
            name, *cells = _format_cells(item, self.columns)
            rows.append(Row(name, cells))
        return RowPage(rows, next_start, note, details)

    def _row_name(self, item: Any) -> str:
        return _format_cells(item, self.columns)[0]


def _format_cells(item: Any, columns: Mapping[str, Cell]) -> list[str]:
    values = (item[cell] if isinstance(cell, str) else cell(item) for cell in columns.values())
    return [f"{value:,}" if isinstance(value, int) else str(value) for value in values]
