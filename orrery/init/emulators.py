"""Replaces LocalStack and the emulators that follow its conventions."""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path

from orrery.init.compose import Container, read_file
from orrery.init.draft import NotReplaceable, Replacement, listed_origins
from orrery.project.inherited import without_redirections
from orrery.project.init_scripts import FILES_MAX, LEGACY_FOLDER, MOUNT_POINTS, SUFFIXES, is_script_entry
from plugin.errors import OperatorError

DEFAULT_APIS = ("s3", "sqs", "dynamodb", "sns")
_SERVICES = {
    "s3": "s3",
    "sqs": "sqs",
    "dynamodb": "dynamodb",
    "dynamodbstreams": "dynamodb",
    "scheduler": "scheduler",
    "sns": "sns",
    "ses": "ses",
    "sesv2": "ses",
}
"""The service that provides each AWS API."""
_OTHER_COMMANDS = ("sts", "s3api", "configure")
_LEGACY_PORTS = (4569, 4572, 4575, 4576, 4579)
"""The ports of DynamoDB, S3, SNS, SQS and SES before LocalStack 0.11."""
_INIT_ROOTS = ("/etc/localstack/init", "/etc/floci/init")
_INIT_FOLDERS = (LEGACY_FOLDER, "/etc/floci/init/start.d", *(f"{at}/ready.d" for at in _INIT_ROOTS))
_SET_FOR_SCRIPTS = (
    "AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_REGION", "AWS_DEFAULT_REGION",
    "LOCALSTACK_HOST", "LOCALSTACK_HOSTNAME",
)  # fmt: skip
_WORD = re.compile(r"\w++")
_QUOTED = re.compile(r"""['"](\w++)""")
_AWS_COMMAND = re.compile(
    r"^[^#\n]{0,200}?\baws(?:local)?(?: {1,9}--[a-z-]{1,30}[ =]\S{1,200}){0,5} {1,9}([a-z][a-z0-9-]{1,30}) [a-z]",
    re.MULTILINE,
)


def replace_aws_emulator(container: Container, port: int = 4566) -> Replacement:
    """Returns the replacement of an emulator that serves all AWS APIs on one port. Raises NotReplaceable."""
    variables = container.environment
    listed = (variables.get("SERVICES") or variables.get("LOCALSTACK_SERVICES", "")).lower().replace(",", " ").split()
    apis = [each.partition(":")[0] for each in listed] or (["s3"] if ":s3-" in container.image else [*DEFAULT_APIS])
    init = list(_init_paths(container))
    texts = dict(_script_texts(init))
    scripts = "\n".join(texts.values())
    called = dict.fromkeys(api for path in texts if path.suffix != ".py" for api in _AWS_COMMAND.findall(texts[path]))
    apis = list(dict.fromkeys([*apis, *called]))
    services = list(dict.fromkeys(_SERVICES[api] for api in apis if api in _SERVICES))
    absent = [api for api in apis if api not in _SERVICES and api not in _OTHER_COMMANDS]
    if not services:
        raise NotReplaceable(f"Orrery does not have {', '.join(apis)}")
    if (edge := variables.get("EDGE_PORT") or variables.get("GATEWAY_LISTEN", "").rpartition(":")[2]).isdecimal():
        port = int(edge[:5])
    published = container.published(port) or [host for each in _LEGACY_PORTS for host in container.published(each)]
    result = Replacement(services, {"aws": published}, {"aws": port})
    if absent:
        failing = "; the init scripts' calls to them fail" if called.keys() & absent else ""
        result.notes.append(f"Orrery does not have these AWS APIs: {', '.join(absent)}{failing}")
    elif not listed:
        result.notes.append(f"it does not list its SERVICES; the project gets {', '.join(services)}")
    result.init = [path for path in init if os.path.exists(path)]  # noqa: PTH110 - it never raises
    if result.init:
        result.notes.append("the init scripts will run on this machine, not in a container; read them first")
    if (old := container.mounts.get(LEGACY_FOLDER)) is not None:
        others = (each for each in texts if each.is_relative_to(old) and each.suffix in SUFFIXES)
        if other := next((each for each in others if each.parent != old or each.suffix != ".sh"), None):
            result.notes.append(f"unlike in {LEGACY_FOLDER}, subdirectories and .py files also run, such as {other}")
    result.notes += [f"the init path {path} does not exist" for path in init if path not in result.init]
    result.notes += [
        f"an init script refers to {target}, a path in the container"
        for target, source in container.mounts.items()
        if target and target in scripts and not _is_copied(target, source, init)
    ]
    if origins := listed_origins(variables.get("EXTRA_CORS_ALLOWED_ORIGINS", "")):
        result.settings["dev.allowed_origins"] = origins
    read = {name for path in texts for name in (_QUOTED if path.suffix == ".py" else _WORD).findall(texts[path])}
    _copy_variables({name: value for name, value in variables.items() if name in read}, port, result)
    names = ("AWS_DEFAULT_REGION", "AWS_REGION", "DEFAULT_REGION", "FLOCI_DEFAULT_REGION")
    if region := next(filter(None, map(variables.get, names)), ""):
        result.environment |= {"AWS_REGION": region, "AWS_DEFAULT_REGION": region}
    return result


def _copy_variables(variables: Mapping[str, str], port: int, into: Replacement) -> None:
    """Copies the variables that scripts read. Those that could send a client elsewhere get the cluster's address."""
    harmless = without_redirections(variables)
    for name, value in variables.items():
        if name in harmless or name == "AWS_ACCOUNT_ID":
            into.environment[name] = value
        elif name in _SET_FOR_SCRIPTS:
            continue
        elif re.fullmatch(rf"http://[\w.-]+:{port}/?", value):
            into.environment[name] = f"http://localhost:{next(iter(into.ports['aws']), port)}"
        else:
            into.notes.append(f"{name} is not copied, because it could send clients to another server or account")


def _is_copied(target: str, source: Path, init: list[Path]) -> bool:
    """Returns whether scripts find a mounted path although they run outside the container."""
    is_shared = source in init and not any(each.suffix in SUFFIXES for each in islice(source.rglob("*"), FILES_MAX))
    return target in MOUNT_POINTS or (is_shared and target.removesuffix(f"/{source.name}") in MOUNT_POINTS)


def _init_paths(container: Container) -> Iterator[Path]:
    """Yields the init folders, scripts and data files in the order of their paths in the container.

    A data file that `create.init` would run as a script is omitted.
    """
    for target, source in sorted(container.mounts.items()):
        is_inside = target.startswith(tuple(f"{folder}/" for folder in _INIT_FOLDERS))
        is_runnable = target.endswith(SUFFIXES) or os.path.isdir(source)  # noqa: PTH112 - it never raises
        if target in _INIT_ROOTS:
            yield source / "ready.d"
        elif target in _INIT_FOLDERS or (is_inside and (is_runnable or not is_script_entry(source))):
            yield source


def _script_texts(paths: list[Path]) -> Iterator[tuple[Path, str]]:
    for path in paths:
        with suppress(OSError):
            scripts = _list_scripts(path) if path.is_dir() else [path]
            for script in scripts:
                with suppress(OperatorError):
                    yield script, read_file(script) if script.is_file() else ""


def _list_scripts(folder: Path) -> list[Path]:
    """Returns the files that run, or that a script may source."""
    files = islice(folder.rglob("*"), FILES_MAX)
    return sorted(each for each in files if each.name.endswith((*SUFFIXES, ".bash", ".inc", ".env")))
