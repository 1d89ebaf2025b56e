"""Arguments that commands have in common."""

import argparse
import os
from typing import TypeAlias

DATA_DIR = ".orrery"
"""The default directory of a local cluster, relative to the working directory. See --data-dir and ORRERY_DATA_DIR."""

Actions: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"


def add_subcommand_parser(actions: Actions, name: str, text: str) -> argparse.ArgumentParser:
    """Declares a subcommand with a --json option."""
    action: argparse.ArgumentParser = actions.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
    action.add_argument("--json", action="store_true", help="print JSON")
    return action


def add_data_dir(command: argparse.ArgumentParser, what: str = "a local cluster's directory") -> None:
    """Declares --data-dir, which selects the cluster."""
    command.add_argument(
        "--data-dir",
        metavar="DIR",
        default=os.environ.get("ORRERY_DATA_DIR") or DATA_DIR,
        help=f"{what} (default: $ORRERY_DATA_DIR or %(default)s)",
    )


def add_addresses_option(command: argparse.ArgumentParser, option: str, variable: str, what: str) -> None:
    """Declares the option for the addresses of a service, which `orrery env` puts into `variable`."""
    command.add_argument(
        option,
        metavar="HOST:PORT,...",
        default=os.environ.get(variable),
        help=f"{what} (default: ${variable}, or those of the cluster in --data-dir)",
    )
