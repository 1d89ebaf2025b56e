"""`orrery config check FILE`: validates a configuration file without starting anything."""

import json
import shlex
from pathlib import Path

from cluster.deployment.catalog import SERVICES, config_class
from plugin.errors import OperatorError
from plugin.local.discovery import PROJECT_FILE, is_node_configuration
from runtime.config import TOML_BYTES_MAX, load
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.toml import parse_toml


def check_file(file: str, *, as_json: bool) -> int:
    """Checks a project file, or reads a node's file as `orrery serve` does, but without the environment. Returns 0 if
    it is valid, otherwise 1.
    """
    service = problem = ""
    try:
        text = decode_text(read_bytes_blocking(file, TOML_BYTES_MAX), file)
        if Path(file).name == PROJECT_FILE and not is_node_configuration(_parse(file, text)):
            from orrery.project.file import load_project
            from orrery.project.options import check_project

            check_project(load_project(Path(file)))
        else:
            service = _infer_service(file, text)
            load(config_class(SERVICES[service]), text, {}, file=file)
    except OSError as error:
        problem = f"cannot read {file}: {error.strerror or error}"
    except (ValueError, OperatorError) as error:
        problem = str(error)
    if as_json:
        print(json.dumps({"file": file, "service": service, "valid": not problem, "error": problem}))
    elif problem:
        raise OperatorError(problem)
    else:
        print(f"{file} is a valid configuration for {service}." if service else f"{file} is a valid project file.")
    return int(bool(problem))


def _parse(file: str, text: str) -> dict[str, object]:
    try:
        return parse_toml(text)
    except ValueError as error:
        raise ValueError(f"{file}: {error}") from error


def _infer_service(file: str, text: str) -> str:
    """Returns the service that the file's section or node name refers to. Raises ValueError."""
    document = _parse(file, text)
    if "routes" in document or "upstreams" in document:
        raise ValueError(f"{file} contains gateway routes; check it with `orrery gateway check {shlex.quote(file)}`")
    for name in (*document, str(document.get("node", "")).rpartition("-")[0]):
        if name in SERVICES:
            return name
    raise ValueError(f"{file} has no section for a service; expected one of: {', '.join(SERVICES)}")
