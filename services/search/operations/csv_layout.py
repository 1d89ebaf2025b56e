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
    skipped = (not text.strip() or _DECLARATION.fullmatch(text) or CODE_FENCE.fullmatch(text) for text in lines)
    return next((number for number, is_skipped in enumerate(skipped, 1) if not is_skipped), len(lines) + 1)


def detect_delimiter(lines: Sequence[str], start: int) -> str:
    """Returns the delimiter of a table whose header is at the line `start` or later."""
    for text in lines[:start]:
        if declaration := _DECLARATION.fullmatch(text):
            return declaration[1]
    # A quoted value can contain line breaks and delimiters.
    first, *others = re.split(r"[\r\n]+", "".join("".join(lines[start - 1 :]).split('"')[::2]))
    if " " in first and sum(map(first.count, DELIMITERS)) < 2:  # The line can be a title.
        pairs = [*pairwise((first, *others))]  # A table has its delimiter in consecutive lines.
        return max(DELIMITERS, key=lambda each: (sum(each in a and each in b for a, b in pairs), first.count(each)))
    return max(DELIMITERS, key=first.count)


def detect_header(lines: Sequence[str], start: int, delimiter: str) -> int:
    """Returns the header's line: the first row that fills over half of the columns, if it has only distinct names."""
    reader = csv.reader(lines[start - 1 :], delimiter=delimiter, skipinitialspace=True)
    line = start
    rows: dict[int, list[str]] = {}
    with suppress(csv.Error):
        for row in reader:
            if not rows and len(row) > 1 and not row[0] and row[-1]:  # pandas and R leave index columns unnamed.
                return start
            rows[line] = [cell for cell in row if cell.strip()]
            line = start + reader.line_num
    width = max(map(len, rows.values()), default=0)
    line = next((line for line, cells in rows.items() if 2 * len(cells) > width), start)
    names = rows.get(line, [])
    has_numbers = any(read_number(mark, name) is not None for name in names for mark in DECIMAL_MARKS)
    is_header = len(set(names)) == len(names) >= width - 1 and not has_numbers and line < max(rows, default=0)
    return line if is_header else start
