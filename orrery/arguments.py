"""Compatibility aliases for `plugin.arguments`, which earlier releases documented under this name."""

from plugin.arguments import Actions, add_addresses_option, add_data_dir, add_subcommand_parser

__all__ = ["Actions", "add_addresses_option", "add_data_dir", "add_subcommand_parser"]
