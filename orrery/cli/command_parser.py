"""The parser of one command, which `orrery.main` and shell completion share."""

import argparse
from typing import Any, NoReturn

from cluster.deployment.catalog import import_project_module

COMPLETE = "__complete"
"""The hidden command that completion scripts call."""
CONTROLLER = "_controller"
"""The hidden command that owns a temporary cluster; see `orrery.testing.controller`."""
SYNONYMS = {"ls": "list"}
"""Other names of subcommands, which help and completion omit."""


class LazyCommandParser(argparse.ArgumentParser):
    """The parser of a command. Its module is imported only when the command is chosen."""

    module = ""

    def load(self) -> None:
        if self.module:
            module = import_project_module(self.module)
            self.module = ""
            module.add_arguments(self)
            self.set_defaults(run=module.run)

    def parse_known_args(self, args=None, namespace=None):  # type: ignore[no-untyped-def]  # as argparse's
        self.load()
        options, unknown = super().parse_known_args(args, namespace)
        if unknown:
            # argparse would leave them to the top-level parser, whose usage does not list this command's options.
            self._reject_arguments(unknown)
        return options, unknown

    def _reject_arguments(self, unknown: list[str]) -> NoReturn:
        """Exits with code 2 and one suggestion, or with this command's usage if no option is similar."""
        from difflib import get_close_matches

        typed = unknown[0].partition("=")[0]
        names = [name for action in self._actions if action.help != argparse.SUPPRESS for name in action.option_strings]
        # The dashes alone would make short names similar.
        by_word = {name.removeprefix("--"): name for name in names if name.startswith("--")}
        if typed.startswith("-") and (nearest := get_close_matches(typed.lstrip("-"), by_word, n=1)):
            self.exit(2, f"{self.prog}: there is no option {typed!r}; did you mean `{by_word[nearest[0]]}`?\n")
        self.error(f"unrecognized arguments: {' '.join(unknown)}")

    def _get_values(self, action: argparse.Action, arg_strings: list[str]) -> Any:
        if action.nargs == argparse.PARSER:
            name = self._resolve_subcommand(arg_strings[0])
            arg_strings = [name, *arg_strings[1:]]
        return super()._get_values(action, arg_strings)

    def _resolve_subcommand(self, typed: str) -> str:
        """Returns the name of a subcommand. Exits with code 2 and at most one suggestion if there is none."""
        names = subcommands(self)
        name = typed if typed in names else SYNONYMS.get(typed, typed)
        if name not in names:
            self._reject_subcommand(typed)
        return name

    def _reject_subcommand(self, typed: str) -> NoReturn:
        from difflib import get_close_matches

        advice = f"`{self.prog} --help` lists the commands"
        if nearest := get_close_matches(typed.lower(), subcommands(self), n=1):
            advice = f"did you mean `{self.prog} {nearest[0]}`?"
        self.exit(2, f"{self.prog}: there is no command {typed!r}; {advice}\n")

    def print_help_for(self, words: list[str]) -> None:
        """Prints the help of the subcommand that `words` name. Words after the last subcommand are ignored."""
        choices = subcommands(self)
        if not words or not choices:
            self.print_help()
            return
        name = self._resolve_subcommand(words[0])
        choices[name].print_help_for(words[1:])


def subcommands(parser: argparse.ArgumentParser) -> dict[str, LazyCommandParser]:
    """Returns the parsers of a command's subcommands by name. Loads the command's own arguments first."""
    if isinstance(parser, LazyCommandParser):
        parser.load()
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            return action.choices
    return {}
