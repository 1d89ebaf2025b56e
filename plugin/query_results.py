"""The limits of a query's result, which `orrery/console/page/query.js` displays."""

from dataclasses import dataclass, field

from plugin.page_calls import Value

ROWS_MAX = 1000
CELL_BYTES_MAX = 256 << 10
RESULT_BYTES_MAX = 4 << 20
_CELL_OVERHEAD_BYTES = 32
"""The size with which an empty value counts towards RESULT_BYTES_MAX."""


def cell_bytes_max(column_count: int) -> int:
    """Returns the size at which a value is cut, so that one row does not exceed RESULT_BYTES_MAX."""
    return min(CELL_BYTES_MAX, RESULT_BYTES_MAX // column_count)


@dataclass(slots=True)
class ResultRows:
    """The first rows of a result. A cell is None for NULL."""

    rows: list[list[Value | None]] = field(default_factory=list)
    size_bytes: int = 0

    @property
    def is_full(self) -> bool:
        return len(self.rows) >= ROWS_MAX or self.size_bytes >= RESULT_BYTES_MAX

    def add_row(self, row: list[Value | None]) -> None:
        self.rows.append(row)
        self.size_bytes += sum(_CELL_OVERHEAD_BYTES + (len(each.data) if each else 0) for each in row)
