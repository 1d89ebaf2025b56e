"""Renders the tables of the `_cat` APIs, as the parameters `h`, `s`, `v`, `bytes`, `format` and `help` request."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from services.search.api.name_patterns import PATTERNS_MAX
from services.search.api.rest import Call
from services.search.errors import ILLEGAL_ARGUMENT, SearchError, unsupported
from services.search.options import glob_matches

PADDED_WIDTH_MAX = 512
"""The width to which a column is padded. Otherwise one long cell would enlarge every row."""
UNIT_BYTES = {"b": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40, "p": 1 << 50}
"""The size of each unit, by its first letter."""
_UNITS = ("b", "kb", "mb", "gb", "tb", "pb")
_SHORT_NAMES = {
    "alias": "a", "creation.date": "cd", "creation.date.string": "cds", "docs": "d dc", "docs.count": "dc",
    "health": "h", "index": "i idx", "name": "n", "node": "n", "pri": "p", "prirep": "p pr", "rep": "r",
    "shard": "s sh", "state": "st", "status": "s st", "store": "sto", "store.size": "ss", "unassigned.reason": "ur",
}  # fmt: skip

Row = dict[str, Any]
"""The value of each column of a table. None is an empty cell."""


class ByteSize(int):
    """A size, which is shown in the unit of the parameter `bytes`."""


def render_table(call: Call, columns: str, rows: Sequence[Row], optional_columns: str = "") -> Any:
    """Returns text or a JSON value. Spaces separate the columns. Only the parameter `h` selects the optional ones."""
    names = columns.split() + optional_columns.split()
    if call.flag("help"):
        return "".join(f"{name}\n" for name in names)
    requested = call.names("h") or columns.split()
    sort_keys = call.names("s")
    if len(requested) + len(sort_keys) > PATTERNS_MAX:
        raise SearchError(ILLEGAL_ARGUMENT, f"a request can name at most {PATTERNS_MAX} columns")
    header = _select_columns(requested, names)
    for key in reversed(sort_keys):  # Sorting is stable, so the first key decides.
        column = _full_name(key.removesuffix(":desc").removesuffix(":asc"), names)
        rows = sorted(rows, key=partial(_sort_key, column), reverse=key.endswith(":desc"))
    unit = call.options.choice("bytes", ("", *_UNITS, *UNIT_BYTES), "")
    table = [_render_row(row, header, unit) for row in rows]
    output_format = call.options.choice("format", ("json", "yaml", "text", "txt"), "text")
    if output_format in ("json", "yaml"):  # JSON is valid YAML.
        return table
    lines = [_as_text(cells) for cells in table]
    if call.flag("v"):
        lines.insert(0, list(header))
    return _align(lines)


def _select_columns(requested: list[str], names: list[str]) -> dict[str, str]:
    """Returns the column of each title. A title is a short name if the request uses one."""
    header = {}
    for pattern in requested:
        matching = [name for name in names if glob_matches(pattern, name)]
        for title in matching or [pattern]:
            header[title] = _full_name(title, names)
    return header


def _full_name(title: str, names: list[str]) -> str:
    for name in names:
        if title == name or title in _SHORT_NAMES.get(name, "").split():
            return name
    raise unsupported(f"the column [{title}], which is not one of [{', '.join(names)}],")


def _sort_key(column: str, row: Row) -> tuple[bool, Any]:
    """Sorts empty cells first."""
    return row[column] is not None, row[column]


def _render_row(row: Row, header: dict[str, str], unit: str) -> dict[str, str | None]:
    return {title: _cell(row[column], unit) for title, column in header.items()}


def _as_text(cells: dict[str, str | None]) -> list[str]:
    return [cell or "" for cell in cells.values()]


def _cell(value: Any, unit: str) -> str | None:
    if value is None:
        return None
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, ByteSize):
        return str(value)
    if unit:
        return str(value // UNIT_BYTES[unit[0]])
    return _readable_size(value)


def _readable_size(size: int) -> str:
    """Returns a size in the largest unit that it reaches, truncated to one decimal place."""
    unit = next((unit for unit in reversed(_UNITS) if size >= UNIT_BYTES[unit[0]]), "b")
    tenths = size * 10 // UNIT_BYTES[unit[0]]
    return f"{tenths / 10:g}{unit}"


def _align(lines: list[list[str]]) -> str:
    widths = []
    for column in zip(*lines, strict=True):
        longest = max(len(cell) for cell in column)
        widths.append(min(longest, PADDED_WIDTH_MAX))
    padded = (" ".join(map(str.ljust, cells, widths)) for cells in lines)
    return "".join(f"{line.rstrip()}\n" for line in padded)
