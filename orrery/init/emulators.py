"""Replaces LocalStack and the emulators that follow its conventions. Each stands for several services."""

import os
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path

from cluster.deployment.catalog import SERVICES, service_name
from orrery.init.aws_commands import convert_aws_command
from orrery.init.draft import REGION_VARIABLES
from orrery.project.init_scripts import FILES_MAX, LEGACY_FOLDER, MOUNT_POINTS, SUFFIXES, is_script_entry
from plugin.client_variables import without_redirections
from plugin.errors import OperatorError
from plugin.images.container import Container, read_file
from plugin.images.replacement import (
    HOST_REFERENCE,
    NotReplaceable,
    ProjectPart,
    Replacement,
    Task,
    listed_origins,
    port_reference,
)
from plugin.images.support import AWS_APIS, Image, ImageSupport

DEFAULT_APIS = ("s3", "sqs", "dynamodb", "sns")
_SERVICES = {api: api for api in AWS_APIS if service_name(api) in SERVICES}
"""The service that provides each AWS API, by the name that it has in a project file."""
_SERVICES |= {alias: api for spec in SERVICES.values() for alias, api in spec.aws_api_aliases.items()}
_OTHER_COMMANDS = ("sts", "s3api", "configure")
_LEGACY_PORTS = (4569, 4572, 4575, 4576, 4579)
"""The ports of DynamoDB, S3, SNS, SQS and SES before LocalStack 0.11."""
_INIT_ROOTS = ("/etc/localstack/init", "/etc/floci/init")
_INIT_FOLDERS = (LEGACY_FOLDER, "/etc/floci/init/start.d", *(f"{root}/ready.d" for root in _INIT_ROOTS))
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


def _replace_emulator(container: Container, port: int = 4566) -> Replacement:
    """Returns the replacement of an emulator that serves all AWS APIs on one port. Raises NotReplaceable."""
    variables = container.environment
    services_text = variables.get("SERVICES") or variables.get("LOCALSTACK_SERVICES", "")
    listed_apis = [entry.partition(":")[0] for entry in services_text.lower().replace(",", " ").split()]
    default_apis = ("s3",) if ":s3-" in container.image else DEFAULT_APIS
    init = list(_init_paths(container))
    texts = dict(_script_texts(init))
    called_apis = _find_called_apis(texts)
    apis = list(dict.fromkeys([*(listed_apis or default_apis), *called_apis]))
    services = list(dict.fromkeys(_SERVICES[api] for api in apis if api in _SERVICES))
    absent = [api for api in apis if api not in _SERVICES and api not in _OTHER_COMMANDS]
    if not services:
        raise NotReplaceable(f"Orrery does not have {', '.join(apis)}")
    edge_port = variables.get("EDGE_PORT") or variables.get("GATEWAY_LISTEN", "").rpartition(":")[2]
    if edge_port.isdecimal():
        port = int(edge_port[:5])  # A port has at most five digits.
    published = container.published(port)
    if not published:
        published = [host_port for legacy_port in _LEGACY_PORTS for host_port in container.published(legacy_port)]
    result = Replacement(services, {"aws": published}, {"aws": port})
    if absent:
        note = f"Orrery does not have these AWS APIs: {', '.join(absent)}"
        if any(api in absent for api in called_apis):
            note = Task(f"{note}; remove the init scripts' calls to them, because a script that fails stops the start")
        result.notes.append(note)
    elif not listed_apis:
        result.notes.append(f"it does not list its SERVICES; the project gets {', '.join(services)}")
    _convert_init(container, init, texts, result)
    if origins := listed_origins(variables.get("EXTRA_CORS_ALLOWED_ORIGINS", "")):
        result.settings["dev.allowed_origins"] = origins
    read_names = _find_variable_names(texts)
    _copy_variables({name: value for name, value in variables.items() if name in read_names}, port, result)
    for name in ("AWS_DEFAULT_REGION", "AWS_REGION", "DEFAULT_REGION", "FLOCI_DEFAULT_REGION"):
        if region := variables.get(name):
            result.environment |= dict.fromkeys(REGION_VARIABLES, region)
            break
    return result


def _find_called_apis(texts: Mapping[Path, str]) -> list[str]:
    """Returns the APIs that shell scripts call through the AWS CLI."""
    apis = []
    for path, text in texts.items():
        if path.suffix != ".py":
            apis += _AWS_COMMAND.findall(text)
    return apis


def _find_variable_names(texts: Mapping[Path, str]) -> set[str]:
    """Returns the words that may name a variable: quoted ones in Python scripts, and all in other scripts."""
    names = set()
    for path, text in texts.items():
        pattern = _QUOTED if path.suffix == ".py" else _WORD
        names.update(pattern.findall(text))
    return names


def _convert_init(container: Container, init: list[Path], texts: Mapping[Path, str], into: Replacement) -> None:
    """Adds the init paths that exist, with notes on how their scripts behave outside the container."""
    into.init = [path for path in init if os.path.exists(path)]  # noqa: PTH110 - it never raises
    if into.init:
        into.notes.append(Task("the init scripts will run on this machine, not in a container; read them first"))
    legacy_folder = container.mounts.get(LEGACY_FOLDER)
    if legacy_folder is not None:
        for path in texts:
            runs_in_orrery = path.is_relative_to(legacy_folder) and path.suffix in SUFFIXES
            ran_in_container = path.parent == legacy_folder and path.suffix == ".sh"
            if runs_in_orrery and not ran_in_container:
                into.notes.append(f"unlike in {LEGACY_FOLDER}, subdirectories and .py files also run, such as {path}")
                break
    into.notes += [f"the init path {path} does not exist" for path in init if path not in into.init]
    scripts = "\n".join(texts.values())
    for target, source in container.mounts.items():
        if target and target in scripts and not _is_copied(target, source, init):
            into.notes.append(Task(f"an init script refers to {target}, a path in the container; change it"))
            into.converted.append(target)


def _copy_variables(variables: Mapping[str, str], port: int, into: Replacement) -> None:
    """Copies the variables that scripts read. Those that could send a client elsewhere get the cluster's address."""
    harmless = without_redirections(variables)
    for name, value in variables.items():
        if name in harmless or name == "AWS_ACCOUNT_ID":
            into.environment[name] = value
        elif name in _SET_FOR_SCRIPTS:
            continue
        elif re.fullmatch(rf"http://[\w.-]+:{port}/?", value):
            into.environment[name] = f"http://{HOST_REFERENCE}:{port_reference('aws')}"
        else:
            into.notes.append(f"{name} is not copied, because it could send clients to another server or account")


def _is_copied(target: str, source: Path, init: list[Path]) -> bool:
    """Returns whether scripts find a mounted path although they run outside the container."""
    if target in MOUNT_POINTS:
        return True
    if source not in init:
        return False
    files = islice(source.rglob("*"), FILES_MAX)
    has_scripts = any(file.suffix in SUFFIXES for file in files)
    return not has_scripts and target.removesuffix(f"/{source.name}") in MOUNT_POINTS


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
    return sorted(file for file in files if file.name.endswith((*SUFFIXES, ".bash", ".inc", ".env")))


def _shorten_references(total: ProjectPart) -> None:
    total.refer_to_variable("AWS_ENDPOINT_URL", f"http://{HOST_REFERENCE}:{port_reference('aws')}")


IMAGES = ImageSupport(
    servers=(
        Image(
            "localstack(-pro|-full|-light|-persist)?", _replace_emulator, job_kind="aws", volume="/var/lib/localstack"
        ),
        Image("floci|ministack", _replace_emulator, job_kind="aws"),
        Image("moto", partial(_replace_emulator, port=5000), job_kind="aws"),
    ),
    tools={"aws": convert_aws_command, "awslocal": convert_aws_command},
    tool_images={"aws-cli": "aws"},
    shorten_references=_shorten_references,
)
