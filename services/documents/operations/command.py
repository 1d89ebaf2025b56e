"""`orrery documents` lists tables and shards, and splits shards."""

import argparse
from json import dumps
from typing import Any

from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.terminal import escape_unprintable, print_rows

PATH = "/v1/documents"


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands and their arguments."""
    actions = command.add_subparsers(dest="action", metavar="tables|shards|split", required=True)
    add_data_dir(add_subcommand_parser(actions, "tables", "list tables with their sizes and indexes"))
    add_data_dir(add_subcommand_parser(actions, "shards", "list shards with their key ranges and leaders"))
    split = add_subcommand_parser(actions, "split", "split a shard into two")
    split.add_argument("group", metavar="GROUP", type=int, help="the shard's Raft group, as `shards` lists it")
    split.add_argument("--at", metavar="KEY", default="", help="a routing key in hexadecimal (default: the median)")
    add_data_dir(split)


def run(action: str, data_dir: str, *, json: bool, group: int = 0, at: str = "") -> int:
    """Runs a subcommand and returns its exit code. Raises OperatorError."""
    from plugin.service_api import request_blocking

    kind = "tables" if action == "tables" else "shards"
    entries = request_blocking("documents", data_dir, f"{PATH}/{kind}")[kind]
    if action == "split":
        leader = next((shard["leader"] for shard in entries if int(shard["group"]) == group), None)
        if leader is None:
            raise OperatorError(f"shard {group} does not exist; `orrery documents shards` lists the shards")
        child = request_blocking("documents", data_dir, f"{PATH}/shards/{group}/split", {"key": at}, first_node=leader)
        print(dumps(child) if json else f"split shard {group}: shard {child['group']} starts at {child['low']}")
    elif json:
        print(dumps(entries))
    elif entries:
        to_row = _table_row if action == "tables" else _shard_row
        print_rows([to_row(entry) for entry in entries], as_json=False)
    else:
        print(f"there are no {kind}")
    return 0


def _table_row(table: Any) -> dict[str, Any]:
    return {
        "name": table["name"],
        "id": table["id"],
        "status": table["status"],
        "key": escape_unprintable(", ".join(table["key_attributes"])),
        "items": table["item_count"],
        "bytes": table["size_bytes"],
        "indexes": ", ".join(index["name"] for index in table["indexes"]),
    }


def _shard_row(shard: Any) -> dict[str, Any]:
    return {
        "group": shard["group"],
        "from": shard["low"] or "start",
        "to": shard["high"] or "end",
        "leader": shard["leader"] or "none",
        "bytes": shard["size_bytes"],
        "locks": shard["locks"],
        "index lag": shard["index_lag_entries"],
    }
