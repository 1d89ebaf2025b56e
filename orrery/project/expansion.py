"""Expands the variables of a project file that has the key `env_file`, outside `[env]` and `commands`.

Those two are expanded later: `[env]` with the cluster's variables, and a command by its shell. A file without the key
is not expanded, because the values in the files of release 0.5 have no escapes.
"""

import re
from collections.abc import Callable, Mapping

from orrery.project.templates import expand, find_references, refers_to
from runtime.toml_lines import KeyPath

_NOT_EXPANDED = (("env_file",), ("env",), ("create", "commands"))
_DEPTH_MAX = 8
"""No valid value is nested more deeply."""


class Expander:
    """Expands the values of one document, and records the variables that they read."""

    def __init__(self, variables: Mapping[str, str], make_error: Callable[[KeyPath, str], Exception]) -> None:
        self._make_error = make_error
        self._variables = variables
        self.used: dict[str, str] = {}
        self.unset: dict[KeyPath, str] = {}
        """The variable that each value lacks. Such a value stays as it is."""

    def expand(self, value: object, key_path: KeyPath) -> object:
        """Returns a value with the references in all of its strings replaced. Raises the result of `make_error`."""
        if key_path in _NOT_EXPANDED or len(key_path) > _DEPTH_MAX:
            return value
        if isinstance(value, dict):
            return {key: self.expand(item, (*key_path, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [self.expand(item, (*key_path, index)) for index, item in enumerate(value)]
        if not isinstance(value, str) or "$" not in value:
            return value
        text = self._expand_text(value, key_path)
        is_port = key_path[0] == "ports" and re.fullmatch("[0-9]{1,5}", text)
        return int(text) if is_port else text

    def _expand_text(self, template: str, key_path: KeyPath) -> str:
        try:
            find_references(template)  # It checks the syntax.
            self.used |= {name: value for name, value in self._variables.items() if refers_to(template, name)}
            return expand(template, self._variables)
        except KeyError as error:
            self.unset[key_path] = error.args[0]
            return template
        except ValueError as error:
            raise self._make_error(key_path, str(error)) from error
