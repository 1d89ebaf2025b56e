"""`orrery lsm`: inspects an engine's directory. Exit codes: 0 intact, 1 corrupt, 2 no readable engine."""

import argparse
from collections.abc import Coroutine
from pathlib import Path

from plugin.arguments import add_subcommand_parser

DAMAGED = 1
ENTRIES_SHOWN = 20


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery lsm`."""
    actions = command.add_subparsers(dest="action", metavar="dump|verify|stats|repair", required=True)

    def add_subcommand(name: str, text: str) -> argparse.ArgumentParser:
        parser = add_subcommand_parser(actions, name, text)
        parser.add_argument("path", metavar="PATH", help="the engine's directory")
        return parser

    dump = add_subcommand("dump", "list the tables by age, or the entries of one table (read-only)")
    dump.add_argument("--table", metavar="N", type=int, help="list the entries of this table")
    dump.add_argument(
        "--limit", metavar="N", type=int, default=ENTRIES_SHOWN, help="maximum number of entries (default: %(default)s)"
    )
    add_subcommand("verify", "read every byte and report corruption; exits 0 if intact, 1 if not (read-only)")
    add_subcommand("stats", "show levels, sizes and key counts (read-only)")
    add_subcommand("repair", "discard corrupt data so that the engine opens again; it must not be in use")


def run(action: str, path: str, json: bool, **options: int | None) -> int:
    """Runs an `orrery lsm` subcommand on the directory `path`, prints the result and returns the exit code."""
    import asyncio
    from json import dumps

    from orrery.lsm.actions import dump, dump_table, repair, stats, verify
    from runtime.real import RealDisk
    from runtime.terminal import report_unreadable_input
    from storage.engine import Corruption

    place = Path(path).absolute()
    if not place.is_dir():
        return report_unreadable_input(path, "there is no such directory", as_json=json, path=path)
    disk = RealDisk(str(place.parent))

    def run_and_print(work: Coroutine[object, object, tuple[dict[str, object], list[str], bool]]) -> int:
        found, lines, whole = asyncio.run(work)
        print(dumps(found) if json else "\n".join(lines))
        return 0 if whole else DAMAGED

    try:
        if action == "dump" and options.get("table") is not None:
            return run_and_print(dump_table(disk, place.name, options["table"] or 0, options["limit"] or 0))
        return run_and_print(
            {"dump": dump, "verify": verify, "stats": stats, "repair": repair}[action](disk, place.name)
        )
    except Corruption as error:
        return report_unreadable_input(path, str(error), as_json=json, path=path)
    except OSError as error:
        return report_unreadable_input(path, error.strerror or str(error), as_json=json, path=path)
    finally:
        disk.close()
