"""Replaces the containers of Redis and Valkey."""

import re
import shlex
from collections.abc import Mapping
from functools import partial
from pathlib import PurePosixPath

from plugin.errors import OperatorError
from plugin.images.commands import option, port_number, simple_commands
from plugin.images.container import Container, read_file
from plugin.images.replacement import (
    HOST_REFERENCE,
    NotReplaceable,
    ProjectPart,
    Replacement,
    Task,
    port_reference,
    serve_port,
)
from plugin.images.support import Image, ImageSupport
from services.cache.settings import parse_parameters

_PARAMETERS = (
    "maxmemory", "maxmemory-policy", "maxmemory-samples", "notify-keyspace-events", "maxclients", "timeout",
    "proto-max-bulk-len", "client-query-buffer-limit",
)  # fmt: skip
"""The options of Redis that change what clients observe."""


def _replace_redis(container: Container) -> Replacement:
    variables = {re.sub("^VALKEY_", "REDIS_", name): value for name, value in container.environment.items()}
    words = _redis_arguments(container, variables)
    image_and_program = " ".join([container.image_name, *words[:1]])
    is_clustered = "--sentinel" in words or option(words, "--cluster-enabled") == "yes"
    if is_clustered or re.search("cluster|sentinel", image_and_program):
        raise NotReplaceable("the cache serves Cluster and Sentinel clients, but only on the ports in `orrery env`")
    if option(words, "--tls-port"):
        raise NotReplaceable("it serves TLS, which needs `orrery up --secure`")
    if "--user" in words or "--aclfile" in words or "REDIS_ACLFILE" in variables:
        raise NotReplaceable("its ACL users cannot be converted")
    port = port_number(option(words, "--port") or variables.get("REDIS_PORT_NUMBER", ""), 6379)
    has_modules = container.image_name.startswith(("redis-stack", "redismod")) or "--loadmodule" in words
    result = serve_port("redis", "redis", port, container, "Orrery has no Redis modules" if has_modules else "")
    _convert_parameters(words, result)
    result.converted += [word for word in words if word.endswith(".conf") and container.find_file(word)]
    _convert_password(container, variables, words, result)
    if databases := port_number(option(words, "--databases"), 0):
        result.settings["cache.databases"] = databases
    return result


def _convert_parameters(words: list[str], into: Replacement) -> None:
    entries = []
    for name in _PARAMETERS:
        value = option(words, f"--{name}")
        if not value:
            continue
        try:
            parse_parameters([f"{name}={value}"])
            entries.append(f"{name}={value}")
        except ValueError:
            into.notes.append(Task(f"its {name} is not converted; add it to `cache.parameters` in [settings]"))
    if entries:
        into.settings["cache.parameters"] = entries


def _redis_arguments(container: Container, variables: Mapping[str, str]) -> list[str]:
    """Returns the words of the container's commands, then the arguments from variables and the configuration file."""
    first = next(iter(container.command), "")
    program = "redis-server" if first.startswith("-") or first.endswith(".conf") else ""
    words = []
    for command in simple_commands(container, program):
        for word in command:
            words += _split_option(word)
    for name in ("REDIS_ARGS", "REDIS_EXTRA_FLAGS"):
        words += variables.get(name, "").split()
    return words + _redis_conf_as_arguments(container, words)


def _convert_password(container: Container, variables: Mapping[str, str], words: list[str], into: Replacement) -> None:
    password = option(words, "--requirepass")
    is_turned_off = "--requirepass" in words and not password
    if not password and "bitnami" in container.image:  # Only Bitnami's images read REDIS_PASSWORD.
        password = variables.get("REDIS_PASSWORD", "")
    is_computed = False
    if reference := re.fullmatch(r"\$\{?(\w+)(?::?\?[^}]*)?\}?", password):  # A shell command refers to a variable.
        password = container.environment.get(reference[1], "")
    elif password in words:
        is_computed = re.search(r"\$[({]|`", password) is not None
    has_password_option = any("requirepass" in word or word == "--include" for word in words)
    # The report already asks for a missing variable.
    may_set_password = has_password_option and not is_turned_off and not container.missing
    has_unread_source = "REDIS_PASSWORD_FILE" in variables or may_set_password
    if is_computed or (not password and has_unread_source):
        into.notes.append(Task("its password, if it has one, is not converted; set `cache.password` in [settings]"))
    elif password:
        into.settings["cache.password"] = password


def _split_option(word: str) -> list[str]:
    """Splits an argument such as `--port 6380`, as redis-server does."""
    try:
        return shlex.split(word) if word.startswith("--") else [word]
    except ValueError:
        return [word]


def _redis_conf_as_arguments(container: Container, words: list[str]) -> list[str]:
    """Returns the directives of the mounted configuration file that the command names, the last one first."""
    target = PurePosixPath(next((word for word in words if word.endswith(".conf")), ""))
    for mount, source in container.mounts.items():
        if target.is_relative_to(mount):
            try:
                lines = read_file(source / target.relative_to(mount)).splitlines()
                directives = [shlex.split(line) for line in lines if line.strip()[:1].isalpha()]
            except (OperatorError, ValueError) as error:
                raise NotReplaceable(f"its configuration file is unreadable: {error}") from error
            arguments = []
            for name, *values in reversed(directives):
                arguments += [f"--{name.lower()}", *values]
            return arguments
    return []


def _shorten_references(total: ProjectPart) -> None:
    if "cache.password" not in total.settings:  # Otherwise REDIS_URL also has a login.
        total.refer_to_variable("REDIS_URL", f"redis://{HOST_REFERENCE}:{port_reference('redis')}")


_redis_image = partial(Image, replace=_replace_redis, is_durable=True)
IMAGES = ImageSupport(
    servers=(
        _redis_image("redis|valkey|keydb|dragonfly", data_directory="/data", volume="/data"),
        _redis_image("redis-stack(-server)?", data_directory="/data"),
        _redis_image("(redis|valkey)-(cluster|sentinel)|valkey-stack(-server)?|redismod"),
    ),
    similar_images={"redis": "garnet|kvrocks|redict"},
    server_programs=("redis-server", "valkey-server"),
    server_options=_PARAMETERS,
    tools={"redis-cli": lambda *_: False},
    login_variables={"REDIS_HOST": "REDIS_(PORT|USER|USERNAME|PASS|PASSWORD)"},
    shorten_references=_shorten_references,
)
