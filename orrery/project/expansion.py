"""Expands `${NAME}` and `${NAME:-default}` in a project file, outside `[env]` and `commands`.

Those two are expanded later: `[env]` with the cluster's variables, and a command by its shell. Unlike in `[env]`, every
other dollar sign is literal, because the passwords in the files of release 0.5 have no escapes.
"""

import os
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from orrery.project.env_file import read_env_file
from runtime.toml_lines import KeyPath

DOTENV = ".env"
_REFERENCE = re.compile(r"\$(?P<escape>\$)?\{(?P<name>[A-Za-z_][A-Za-z0-9_]*+)(?::-(?P<default>[^${}]*+))?\}")
_EXPANDED_LATER = (("env",), ("create", "commands"))
_DEPTH_MAX = 8
"""No valid value is nested more deeply."""


def escape_references(text: str) -> str:
    """Returns the value that expands to `text`."""
    return _REFERENCE.sub(r"$\g<0>", text)


def read_dotenv(directory: Path, environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables of a directory's `.env`. It is optional, and may have another program's syntax."""
    if os.path.isfile(directory / DOTENV):  # noqa: PTH113 - it never raises
        with suppress(OSError, ValueError):
            return read_env_file(directory / DOTENV, environment, [])
    return {}


class Expander:
    """Expands the values of one document, and records the variables that they read."""

    def __init__(self, variables: Mapping[str, str]) -> None:
        self._variables = variables
        self.used: dict[str, str] = {}
        self.unset: dict[KeyPath, str] = {}
        """The variable that each value lacks. Its reference stays in the value."""

    def expand(self, value: object, key_path: KeyPath) -> object:
        """Returns a value with the references in all of its strings replaced."""
        if key_path in _EXPANDED_LATER or len(key_path) > _DEPTH_MAX:
            return value
        if isinstance(value, dict):
            return {key: self.expand(item, (*key_path, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [self.expand(item, (*key_path, index)) for index, item in enumerate(value)]
        if not isinstance(value, str):
            return value
        text = _REFERENCE.sub(lambda reference: self._look_up(reference, key_path), value)
        is_port = key_path[0] == "ports" and text != value and re.fullmatch("[0-9]{1,5}", text)
        return int(text) if is_port else text

    def _look_up(self, reference: re.Match[str], key_path: KeyPath) -> str:
        if reference["escape"]:
            return reference[0].removeprefix("$")
        name = reference["name"]
        if name in self._variables:
            self.used[name] = self._variables[name]
        if reference["default"] is not None:
            return self._variables.get(name) or reference["default"]
        if name not in self._variables:
            self.unset[key_path] = name
        return self._variables.get(name, reference[0])
