"""The parser of one command, which `orrery.main` and shell completion share."""

import argparse

from cluster.deployment.catalog import import_project_module

COMPLETE = "__complete"
"""The hidden command that completion scripts call."""
CONTROLLER = "_controller"
"""The hidden command that owns a temporary cluster; see `orrery.testing.controller`."""


class LazyCommandParser(argparse.ArgumentParser):
    """The parser of a command. Its module is imported only when the command is chosen."""

    module = ""

    def load(self) -> None:
        if self.module:
            module = import_project_module(self.module)
            self.module = ""
            # Services written for earlier releases name the function `declare`.
            (getattr(module, "add_arguments", None) or module.declare)(self)
            self.set_defaults(run=module.run)

    def parse_known_args(self, args=None, namespace=None):  # type: ignore[no-untyped-def]  # as argparse's
        self.load()
        return super().parse_known_args(args, namespace)


def keep_abbreviations(command: argparse.ArgumentParser, option: str, *abbreviations: str) -> None:
    """Accepts released abbreviations that a newer option has made ambiguous. Help and completion omit them."""
    actions = command._option_string_actions
    actions.update(dict.fromkeys(abbreviations, actions[option]))
