"""Finds the variables from which a value comes, by reading the project again with one variable changed.

Comparing values is not enough, because an example `.env` often gives all passwords the same one.
"""

from contextlib import suppress
from dataclasses import replace

from orrery.init.compose import read_compose
from orrery.init.dockerfile import resolve_build
from orrery.init.images import replace_container
from plugin.errors import OperatorError
from plugin.images.container import ComposeProject, Container, Variable
from plugin.images.replacement import NotReplaceable

_PROBE = "orrery0probe"


def find_password_origins(project: ComposeProject, server: Container, password: str) -> list[Variable]:
    """Returns the variables whose value becomes a server's password."""
    origins = []
    for variable in _with_value(server, password):
        with suppress(OperatorError, NotReplaceable):
            part = replace_container(_with_probe(project, server, variable))
            if part is not None and _PROBE in part.passwords:
                origins.append(variable)
    return origins


def find_variable_origins(
    project: ComposeProject, container: Container, name: str, value: str, separator: str = ""
) -> list[Variable]:
    """Returns the variables that give `value` to the container's variable `name`, or to its part after `separator`."""
    origins = []
    for variable in _with_value(container, value):
        is_loaded = variable.name == name and name not in container.declared
        with suppress(OperatorError):
            if is_loaded or separator + _PROBE in _with_probe(project, container, variable).environment.get(name, ""):
                origins.append(variable)
    return origins


def _with_value(container: Container, value: str) -> list[Variable]:
    return [variable for variable in dict.fromkeys(container.variables) if variable.value == value]


def _with_probe(project: ComposeProject, container: Container, variable: Variable) -> Container:
    """Returns the container as it would be if the variable had the value `_PROBE`. Raises OperatorError."""
    if variable.name not in project.probes:
        # B is not the origin of `${A:-${B}}`, because a reference to B becomes wrong when a developer sets A.
        outer = dict.fromkeys(project.outer_variables.get(variable.name, ()), "1")
        variables = {**project.variables, **outer, variable.name: _PROBE}
        project.probes[variable.name] = read_compose(project.paths, variables)
    changed = resolve_build(project.probes[variable.name].containers[container.name])
    if variable.file is None:
        return changed
    return replace(changed, environment=changed.environment | {variable.name: _PROBE} | changed.declared)
