"""Translates the `services` of a GitHub Actions workflow into those of a compose file.

Each job with services also becomes a container, which has the variables of the workflow, the job and its steps.
"""

import re
import shlex
from collections.abc import Mapping
from itertools import pairwise

from orrery.init.container import ComposeProject
from runtime.yaml_nodes import FILE_BYTES_MAX, LineError, Node

_EXPRESSION = re.compile(r"\$\{\{([^{}]*+)\}\}|\$")
_SERVICE_PORT = re.compile(r"job\.services\.[\w-]++\.ports\['?([0-9]++)'?\]")
_ALTERNATIVE = re.compile(r"(?:&&|\|\|) ?'([^']++)'")
"""Matches the text in `CONDITION && 'TEXT' || ''`, which makes a service optional, and in `VALUE || 'TEXT'`."""
_FROM_OUTSIDE = re.compile(r"(?:secrets|vars)\.([A-Za-z_][A-Za-z0-9_]*+)")


def is_workflow(root: Node) -> bool:
    """Returns whether a document is a workflow."""
    return isinstance(root.value, dict) and "jobs" in root.value and "on" in root.value


def translate_workflow(root: Node, project: ComposeProject) -> Node:
    """Returns the root of the equivalent compose file. Raises LineError.

    Of several services with one name, the first is used, because each job has its own.
    """
    project.is_workflow = True
    services: dict[str, Node] = {}
    clients: dict[str, Node] = {}
    for job_name, job in _entries(root, "jobs").items():
        listed = _entries(job, "services")
        context = _matrix_values(job)
        variables = _entries(root, "env") | _entries(job, "env")
        for name, node in variables.items():
            context[f"env.{name}"] = _translate(node, context)
        for name, service in listed.items():
            fields = _translate_service(service, context)
            if fields["image"].value:  # An empty image disables a service.
                services.setdefault(name, Node(service.line, fields))
        if listed:
            clients[f"job {job_name}"] = _translate_job(job, variables, context)
    if not services:
        raise LineError(root.line, "no job of this workflow has `services`")
    return Node(root.line, {"services": Node(root.line, services | clients)})


def _translate_service(service: Node, context: Mapping[str, Node]) -> dict[str, Node]:
    given = _mapping(service, "a service")
    keys = ("image", "ports", "volumes", "command", "entrypoint")
    fields = {key: _translate(given.get(key, Node(service.line, None)), context) for key in keys}
    variables = {name: _translate(node, context) for name, node in _entries(service, "env").items()}
    options = _translate(given.get("options", Node(service.line, None)), context)
    try:
        words = shlex.split(options.value) if isinstance(options.value, str) else []
    except ValueError as error:
        raise LineError(options.line, f"invalid options: {str(error).lower()}") from error
    for option, argument in pairwise(words):
        if option in ("-e", "--env"):
            name, _, value = argument.partition("=")
            variables[name] = Node(options.line, value)
        elif option == "--entrypoint":
            fields["entrypoint"] = Node(options.line, argument)
    fields["environment"] = Node(service.line, variables)
    return fields


def _translate_job(job: Node, variables: Mapping[str, Node], context: Mapping[str, Node]) -> Node:
    given = _mapping(job, "a job")
    environment = dict(variables)
    steps = given.get("steps", job).value
    if isinstance(steps, list):
        for step in reversed(steps):  # The first step's value takes precedence.
            environment |= _entries(step, "env")
    fields = {
        "volumes": Node(job.line, ".:/workspace"),
        "depends_on": Node(job.line, _entries(job, "services")),
        "environment": Node(job.line, {name: _translate(node, context) for name, node in environment.items()}),
    }
    if "container" not in given:
        fields["network_mode"] = Node(job.line, "host")
    return Node(job.line, fields)


def _matrix_values(job: Node) -> dict[str, Node]:
    """Returns the values of a job's first matrix combination, by expression."""
    matrix = _entries(job, "strategy").get("matrix")
    if matrix is None or not isinstance(matrix.value, dict):
        return {}
    first = {key: node.value[0] for key, node in matrix.value.items() if isinstance(node.value, list) and node.value}
    included = first.pop("include", None)
    if included is not None and isinstance(included.value, dict):
        first = included.value | first
    values = {}
    for key, node in first.items():
        values[f"matrix.{key}"] = node
        if isinstance(node.value, dict):
            values |= {f"matrix.{key}.{name}": item for name, item in node.value.items()}
    return {expression: _translate(node, {}) for expression, node in values.items()}


def _translate(node: Node, context: Mapping[str, Node]) -> Node:
    """Returns a value in the syntax of compose. An expression that cannot be evaluated becomes an unset variable."""

    def evaluate(match: re.Match[str]) -> str:
        if match[1] is None:
            return "$$"
        expression = match[1].strip()
        known = context.get(expression)
        if known is not None and isinstance(known.value, str):
            return known.value
        if port := _SERVICE_PORT.fullmatch(expression):
            return port[1]
        if outside := _FROM_OUTSIDE.fullmatch(expression):
            return f"${{{outside[1]}}}"
        if alternative := _ALTERNATIVE.search(expression):
            return alternative[1].replace("$", "$$")
        name = re.sub(r"[^A-Za-z0-9]++", "_", expression).strip("_0123456789") or "expression"
        return f"${{{name}}}"

    if isinstance(node.value, list):
        return Node(node.line, [_translate(item, context) for item in node.value])
    if not isinstance(node.value, str):
        return node
    length = sum(len(evaluate(match)) for match in _EXPRESSION.finditer(node.value))
    if length > FILE_BYTES_MAX:
        raise LineError(node.line, f"a value exceeds {FILE_BYTES_MAX} characters after its expressions are evaluated")
    return Node(node.line, _EXPRESSION.sub(evaluate, node.value))


def _entries(node: Node, key: str) -> dict[str, Node]:
    """Returns the mapping under a key. It is empty if the key is missing, or if its value is an expression."""
    child = _mapping(node, "a job, a step or a service").get(key)
    if child is None or isinstance(child.value, str):
        return {}
    return _mapping(child, f"`{key}`")


def _mapping(node: Node, what: str) -> dict[str, Node]:
    if isinstance(node.value, str | list):
        raise LineError(node.line, f"{what} must be a mapping")
    return node.value or {}
