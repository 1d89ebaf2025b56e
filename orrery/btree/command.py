"""`orrery btree`: inspects an engine's directory. Exit codes: 0 intact, 1 corrupt, 2 unreadable."""

import argparse
from dataclasses import asdict
from typing import TYPE_CHECKING

from plugin.arguments import add_subcommand_parser

if TYPE_CHECKING:
    from storage.btree.verify import VerifyReport

DAMAGED = 1
FAULTS_SHOWN = 20
"""Maximum number of errors in text output. --json lists all of them."""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery btree`."""
    actions = command.add_subparsers(dest="action", metavar="verify|stats", required=True)
    for name, text in (
        ("verify", "read every page and check checksums, key order, counts and free pages"),
        ("stats", "show entry counts, sizes and page utilization"),
    ):
        add_subcommand_parser(actions, name, text).add_argument("path", metavar="PATH", help="the engine's directory")


def run(action: str, path: str, json: bool) -> int:
    """Runs `verify` or `stats` on a B+tree directory and returns the exit code."""
    import asyncio
    from json import dumps
    from pathlib import Path

    from runtime.real import RealDisk
    from runtime.terminal import report_unreadable_input
    from storage.btree.tree_file import FILE_NAME
    from storage.btree.verify import verify

    directory = Path(path).resolve()
    if not (directory / FILE_NAME).is_file():
        return report_unreadable_input(
            path, f"there is no file {FILE_NAME!r} in it", as_json=json, path=path, whole=False
        )

    async def inspect() -> "VerifyReport":
        return await verify(RealDisk(str(directory.parent)), directory.name, values=action == "verify")

    try:
        report = asyncio.run(inspect())
    except OSError as error:
        return report_unreadable_input(path, error.strerror or str(error), as_json=json, path=path, whole=False)
    if json:
        print(dumps({**asdict(report), "path": path, "whole": report.is_intact}))
    else:
        _print_report(report, path, action)
    return 0 if report.is_intact else DAMAGED


def _print_report(report: "VerifyReport", path: str, action: str) -> None:
    if action == "stats" or report.is_intact:
        fill = report.leaf_bytes / (report.leaf_pages * report.page_bytes) if report.leaf_pages else 0.0
        print(f"{path}: commit {report.commit}, {report.entries:,} entries, {report.height + 1} levels")
        print(f"  keys {report.key_bytes:,} bytes, values {report.value_bytes:,} bytes")
        print(
            f"  {report.pages:,} pages of {report.page_bytes}: {report.leaf_pages:,} leaves ({fill:.0%} filled), "
            f"{report.branch_pages:,} branches, {report.large_pages:,} of large values, "
            f"{report.map_pages:,} of the map, {report.free_pages:,} free"
        )
        if report.operator:
            print(f"  merge operator {report.operator}")
    if report.is_intact:
        print("  whole" if action == "verify" else "  no damage seen; large values were not read")
        return
    print(f"{path}: {len(report.faults)} faults")
    for fault in report.faults[:FAULTS_SHOWN]:
        print(f"  offset {fault.offset}, page {fault.page}: {fault.what}")
    if len(report.faults) > FAULTS_SHOWN:
        print(f"  and {len(report.faults) - FAULTS_SHOWN} more")
