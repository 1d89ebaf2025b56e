"""`orrery snapshot`: saves, lists, restores and deletes the snapshots of a local cluster. See docs/snapshots.md."""

import argparse
import json as json_module

from orrery.snapshots import store
from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.local.state import ClusterDirectory
from runtime.terminal import format_size, print_rows


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the subcommands of `orrery snapshot`."""
    command.epilog = "Example: orrery snapshot save seeded"
    actions = command.add_subparsers(dest="action", metavar="ACTION", required=True)
    save = add_subcommand_parser(actions, "save", "save the data, in place of an earlier snapshot with that name")
    listing = add_subcommand_parser(actions, "list", "print the names, times and sizes of the snapshots")
    restore = add_subcommand_parser(actions, "restore", "replace the data with that of a snapshot")
    restore.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    delete = add_subcommand_parser(actions, "delete", "delete a snapshot")
    for action in (save, restore, delete):
        action.add_argument("name", metavar="NAME", help="the snapshot's name")
    for action in (save, listing, restore, delete):
        add_data_dir(action, "the cluster's directory")


def run(action: str, data_dir: str, json: bool, name: str = "", yes: bool = False) -> int:
    """Runs `orrery snapshot ACTION`. Raises OperatorError, OSError."""
    directory = ClusterDirectory(data_dir)
    if action == "list":
        _print_list(directory, as_json=json)
        return 0

    from orrery.cli.commands import confirm
    from orrery.snapshots import actions

    row = store.describe_snapshot(directory, name)
    message = f"{action.capitalize()}d the snapshot {name}."
    if action == "save":
        actions.save_snapshot(directory, name)
        row = store.describe_snapshot(directory, name)
    elif action == "delete":
        actions.delete_snapshot(directory, name)
    else:
        store.find_snapshot(directory, name)
        if not directory.require_state().is_temporary:
            if not confirm(f"This replaces the data in {directory.root} with the snapshot {name}.", yes=yes):
                return 1
            message += f" `orrery snapshot restore {store.undo_name(name)}` undoes this."
        actions.restore_snapshot(directory, name)
    print(json_module.dumps(row) if json else message)
    return 0


def _print_list(directory: ClusterDirectory, *, as_json: bool) -> None:
    rows = store.list_snapshots(directory)
    if not as_json:
        for row in rows:
            if isinstance(row["size_bytes"], int):
                row["size_bytes"] = format_size(row["size_bytes"])
    print_rows(rows, as_json=as_json, heads=("NAME", "TIME", "SIZE"))
