"""Benchmark output: Markdown tables on standard output, and structured headline results for `bench.figures`."""

import json
import os
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass

HEADLINES_VARIABLE = "BENCH_HEADLINES"
"""The environment variable that names the file for headline results, one JSON object per line."""


@dataclass(frozen=True)
class Headline:
    """One row of the summary table: the same workload on Orrery and on a peer."""

    workload: str
    orrery: float
    peer_name: str
    peer: float
    unit: str = "/s"
    """The suffix of both values, including any leading space."""
    lower_is_better: bool = False

    @property
    def ratio(self) -> float:
        """The factor by which Orrery is better. It is below 1 if the peer is better."""
        return self.peer / self.orrery if self.lower_is_better else self.orrery / self.peer


def record_headline(headline: Headline) -> None:
    """Passes a result to `bench.figures`. Does nothing when the benchmark is run directly."""
    if path := os.environ.get(HEADLINES_VARIABLE):
        with open(path, "a", encoding="utf-8") as file:
            file.write(json.dumps(asdict(headline)) + "\n")


def format_number(value: float) -> str:
    """Formats a number with three significant digits, or as an integer from 100 up."""
    return f"{value:,.0f}" if abs(value) >= 99.95 or value == 0 else f"{value:#.3g}"


def format_ratio(ratio: float) -> str:
    return f"{ratio:.2f}x" if ratio < 10 else f"{ratio:.1f}x"


def format_table(header: Sequence[str], rows: Iterable[Sequence[object]], text_columns: int = 1) -> str:
    """Formats a Markdown table. Columns after the first `text_columns` are right-aligned, and None is an empty cell."""

    def format_cell(cell: object) -> str:
        if cell is None:
            return ""
        if isinstance(cell, float):
            return format_number(cell)
        if isinstance(cell, int):
            return f"{cell:,}"
        return str(cell)

    def line(cells: Sequence[object]) -> str:
        return "| " + " | ".join(map(format_cell, cells)) + " |"

    alignment = "|" + "---|" * text_columns + "--:|" * (len(header) - text_columns)
    return "\n".join([line(header), alignment, *map(line, rows)])


def print_table(header: Sequence[str], rows: Iterable[Sequence[object]], text_columns: int = 1) -> None:
    """Prints a Markdown table and a blank line."""
    print(format_table(header, rows, text_columns), end="\n\n", flush=True)
