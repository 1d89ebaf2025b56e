"""Finds the delimiter and the header of a CSV file, which can start with a title or other notes."""

import csv
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from services.search.operations.cells import DECIMAL_MARKS, read_number

DELIMITERS = ",;\t|"
SAMPLE_LINES = 20
CODE_FENCE = re.compile(r"```\w*\s*")
_DECLARATION = re.compile(r'sep=([^"\r\n])[\r\n]*')
"""Excel's declaration of the delimiter."""


def first_content_line(lines: Sequence[str]) -> int:
    """Returns the number of the first line that is neither blank, nor a declaration, nor a code fence."""
    for number, text in enumerate(lines, 1):
        if text.strip() and not _DECLARATION.fullmatch(text) and not CODE_FENCE.fullmatch(text):
            return number
    return len(lines) + 1


def detect_delimiter(lines: Sequence[str], start: int) -> str:
    """Returns the delimiter of a table whose header is at the line `start` or later."""
    for text in lines[:start]:
        if declaration := _DECLARATION.fullmatch(text):
            return declaration[1]
    # A quoted value can contain line breaks and delimiters.
    outside_quotes = "".join(lines[start - 1 :]).split('"')[::2]
    rows = re.split(r"[\r\n]+", "".join(outside_quotes))
    first = rows[0]
    can_be_title = " " in first and sum(map(first.count, DELIMITERS)) < 2
    if not can_be_title:
        return max(DELIMITERS, key=first.count)

    def rank(delimiter: str) -> tuple[int, int]:
        # A table has its delimiter in consecutive lines.
        pairs = [(above, below) for above, below in pairwise(rows) if delimiter in above and delimiter in below]
        return len(pairs), first.count(delimiter)

    return max(DELIMITERS, key=rank)


def detect_header(lines: Sequence[str], start: int, delimiter: str) -> int:
    """Returns the header's line: the first row that fills over half of the columns, if it has only distinct names."""
    reader = csv.reader(lines[start - 1 :], delimiter=delimiter, skipinitialspace=True)
    filled_cells: dict[int, list[str]] = {}  # By the line on which the row starts.
    line = start
    with suppress(csv.Error):
        for row in reader:
            starts_unnamed = len(row) > 1 and not row[0] and row[-1]
            if line == start and starts_unnamed:  # pandas and R leave index columns unnamed.
                return start
            filled_cells[line] = [cell for cell in row if cell.strip()]
            line = start + reader.line_num
    width = max(map(len, filled_cells.values()), default=0)
    for line, cells in filled_cells.items():
        if len(cells) > width / 2:
            has_rows_below = line < max(filled_cells)
            return line if has_rows_below and _are_column_names(cells, width) else start
    return start


def _are_column_names(cells: list[str], width: int) -> bool:
    """Returns whether the cells are distinct, are not numbers, and leave at most one column unnamed."""
    if len(set(cells)) != len(cells) or len(cells) < width - 1:
        return False
    return all(read_number(mark, cell) is None for cell in cells for mark in DECIMAL_MARKS)
