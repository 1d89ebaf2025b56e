"""The syntax of the values in `[env]`: `${NAME}`, `${NAME:-default}`, and `$$` for a dollar sign."""

import re
from collections.abc import Mapping

_NAME = "[A-Za-z_][A-Za-z0-9_]*+"
_REFERENCE = re.compile(rf"\$(?:\$|\{{(?P<name>{_NAME})(?::-(?P<default>[^${{}}]*+))?\}}|(?P<invalid>\{{|{_NAME}))")


def is_variable_name(name: str) -> bool:
    """Returns whether a shell can export the name."""
    return re.fullmatch(_NAME, name) is not None


def find_references(template: str) -> list[str]:
    """Returns the variables that a value requires, which are those without a default. Raises ValueError."""
    if "\0" in template:
        raise ValueError("a value cannot contain a null character")
    matches = list(_REFERENCE.finditer(template))
    if any(match["invalid"] for match in matches):
        raise ValueError("write ${NAME} or ${NAME:-default} for a variable, and $$ for a dollar sign")
    return [match["name"] for match in matches if match["name"] and match["default"] is None]


def expand(template: str, variables: Mapping[str, str]) -> str:
    """Returns the value with its references replaced. Raises KeyError for a required variable that is not set."""

    def replace(match: re.Match[str]) -> str:
        if match["name"] is None:
            return "$"
        if match["default"] is None:
            return variables[match["name"]]
        return variables.get(match["name"]) or match["default"]

    return _REFERENCE.sub(replace, template)
