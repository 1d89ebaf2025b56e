"""Arguments that commands have in common."""

import argparse
import os
from typing import TypeAlias

from plugin.local.discovery import NamedDirectory, OptionAddress, default_data_dir

DATA_DIR_HELP = "$ORRERY_DATA_DIR, or .orrery here or next to orrery.toml"
_NOT_GIVEN = "\0"
"""The default of an option. argparse converts it only for the chosen command, so a search runs at most once."""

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
        default=_NOT_GIVEN,
        type=lambda text: default_data_dir() if text == _NOT_GIVEN else NamedDirectory(text),
        help=f"{what} (default: {DATA_DIR_HELP})",
    )


def add_addresses_option(
    command: argparse.ArgumentParser, option: str, variable: str, what: str, metavar: str = "HOST:PORT,..."
) -> None:
    """Declares the option for the addresses of a service, which `orrery env` puts into `variable`."""
    command.add_argument(
        option,
        metavar=metavar,
        default=_NOT_GIVEN,
        type=lambda text: os.environ.get(variable) if text == _NOT_GIVEN else OptionAddress(text),
        help=f"{what} (default: ${variable}, or those of the cluster in --data-dir)",
    )
