"""Translates the `services` of a GitHub Actions workflow into those of a compose file.

Each job with services also becomes a container, which has the variables of the workflow, the job and its steps.
"""

import re
import shlex
from collections.abc import Iterator, Mapping

from plugin.images.container import ComposeProject
from runtime.yaml_nodes import FILE_BYTES_MAX, LineError, Node

_EXPRESSION = re.compile(r"\$\{\{([^{}]*+)\}\}|\$")
_SERVICE_PORT = re.compile(r"job\.services\.[\w-]++\.ports\['?([0-9]++)'?\]")
_ALTERNATIVE = re.compile(r"(?:&&|\|\|) ?'([^']++)'")
"""Matches the text in `CONDITION && 'TEXT' || ''`, which makes a service optional, and in `VALUE || 'TEXT'`."""
_FROM_OUTSIDE = re.compile(r"(?:secrets|vars)\.([A-Za-z_][A-Za-z0-9_]*+)")
_OPTIONS = {
    "-e": "environment",
    "--env": "environment",
    "-p": "ports",
    "--publish": "ports",
    "-v": "volumes",
    "--volume": "volumes",
    "--env-file": "env_file",
    "--entrypoint": "entrypoint",
    "-h": "hostname",
    "--hostname": "hostname",
    "--name": "container_name",
}
"""The key of a compose service for each option of `docker create`."""


def is_workflow(root: Node) -> bool:
    """Returns whether a document is a workflow."""
    return isinstance(root.value, dict) and "jobs" in root.value and "on" in root.value


def translate_workflow(root: Node, project: ComposeProject) -> Node:
    """Returns the root of the equivalent compose file. Raises LineError.

    A service that differs from an earlier job's service of the same name is named `NAME of job JOB`.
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
        links = []
        for name, service in listed.items():
            fields = _translate_service(service, context)
            if fields["image"].value:  # An empty image disables a service.
                unique_name = _add_service(services, name, job_name, Node(service.line, fields))
                links.append(Node(service.line, f"{unique_name}:{name}"))
        if listed:
            clients[f"job {job_name}"] = _translate_job(job, variables, context, links)
    if not services:
        raise LineError(root.line, "no job of this workflow has `services`")
    return Node(root.line, {"services": Node(root.line, services | clients)})


def _add_service(services: dict[str, Node], name: str, job_name: str, service: Node) -> str:
    """Adds a job's service unless an earlier job has an equal one. Returns its key in `services`."""
    for key, earlier in services.items():
        has_same_name = key.partition(" ")[0] == name
        if has_same_name and _without_lines(earlier) == _without_lines(service):
            return key
    key = f"{name} of job {job_name}" if name in services else name
    services[key] = service
    return key


def _without_lines(node: Node) -> object:
    if isinstance(node.value, dict):
        return {key: _without_lines(item) for key, item in node.value.items()}
    if isinstance(node.value, list):
        return [_without_lines(item) for item in node.value]
    return node.value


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
    for key, argument in _parse_options(words):
        if key == "environment":
            name, equals, value = argument.partition("=")
            variables[name] = Node(options.line, value if equals else None)
        elif key in ("ports", "volumes", "env_file"):
            earlier = fields[key].value if key in fields else None
            entries = earlier if isinstance(earlier, list) else []
            fields[key] = Node(options.line, [*entries, Node(options.line, argument)])
        else:
            fields[key] = Node(options.line, argument)
    fields["environment"] = Node(service.line, variables)
    return fields


def _parse_options(words: list[str]) -> Iterator[tuple[str, str]]:
    """Yields the key and the argument of each of the `_OPTIONS`, from `-p X`, `-pX`, `-p=X` and the long forms."""
    remaining = iter(words)
    for word in remaining:
        if word.startswith("--"):
            option, _, argument = word.partition("=")
        else:
            option = word[:2]
            argument = word[2:].removeprefix("=")
        if word in _OPTIONS:
            argument = next(remaining, "")
        if option in _OPTIONS:
            yield _OPTIONS[option], argument


def _translate_job(job: Node, variables: Mapping[str, Node], context: Mapping[str, Node], links: list[Node]) -> Node:
    given = _mapping(job, "a job")
    environment = dict(variables)
    steps = given.get("steps", job).value
    if isinstance(steps, list):
        for step in reversed(steps):  # The first step's value takes precedence.
            environment |= _entries(step, "env")
    fields = {
        "volumes": Node(job.line, ".:/workspace"),
        "links": Node(job.line, links),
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
