"""Reads the configuration that a container gets from its mounts instead of its variables."""

import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from orrery.project.env_file import DOTENV, read_env_file
from plugin.errors import OperatorError
from plugin.images.container import Container, read_file

FILES_MAX = 200
"""The number of entries that are examined in each directory."""
_SUFFIXES = (".cfg", ".conf", ".config", ".ini", ".json", ".properties", ".toml", ".xml", ".yaml", ".yml")
_CODE_SUFFIXES = (".exs", ".js", ".php", ".py", ".rb", ".ts")
_CONFIGURATION = re.compile("conf|settings|^dev$|^etc$")
"""Matches the names of the subdirectories and source files that have configuration."""
_OTHER_PURPOSE = re.compile(r"compose|example|sample|lock|prod|^\.")
_COMMENT_MARKS = ("#", "//", ";", "*", "<!--")


def read_mounted_variables(container: Container) -> dict[str, str]:
    """Returns the variables of the `.env` files that an application can load from its mounts or its image."""
    files = [source for target, source in container.mounts.items() if target.endswith(f"/{DOTENV}")]
    files += [source / DOTENV for source in container.mounts.values()]
    if container.build is not None and container.is_application:
        files.append(container.build.context / DOTENV)
    variables: dict[str, str] = {}
    for file in filter(os.path.isfile, reversed(files)):
        with suppress(OSError, ValueError):
            variables |= read_env_file(file, container.environment, [])
    return variables


def find_host_names(client: Container, servers: Sequence[Container]) -> dict[str, list[str]]:
    """Returns the lines of a container's configuration files that name each server, as `FILE:LINE`."""
    places: dict[str, list[str]] = {}
    patterns = {server.name: _host_pattern(server) for server in servers}
    for path in dict.fromkeys(file for source in client.mounts.values() for file in _list_files(source)):
        try:
            text = read_file(path)
        except OperatorError:
            continue
        for server in servers:
            if not any(host in text for host in server.host_names):
                continue
            for number, line in enumerate(text.split("\n"), 1):
                if patterns[server.name].search(line) and not line.lstrip().startswith(_COMMENT_MARKS):
                    places.setdefault(server.name, []).append(f"{os.path.relpath(path)}:{number}")
    return places


def _host_pattern(server: Container) -> re.Pattern[str]:
    """Matches the host of a URL, `HOST:PORT`, and the value of a key such as `host`."""
    host = "|".join(re.escape(name) for name in server.host_names if name) or "(?!)"
    in_url = rf"(?:://|(?<=\w)@)(?:{host})(?![\w.@-]|:[^0-9])"
    with_port = rf"(?<![\w./-])(?:{host}):[0-9]{{4,5}}(?![\w.])"
    of_key = rf"""(?i:host|hostname|server|addr|address)s?["']?[ \t]{{0,40}}(?:=>|[=:>])[ \t\["']{{0,40}}(?:{host})"""
    return re.compile(rf"{in_url}|{with_port}|{of_key}(?![\w./(\[-]|:/)")


def _list_files(source: Path, depth: int = 0) -> Iterator[Path]:
    """Yields a mounted file, or the configuration files in a directory and its subdirectories such as `config`."""
    with suppress(OSError):
        if source.is_file() and not source.name.startswith(DOTENV):
            yield source
        if not source.is_dir():
            return
        is_configuration = _CONFIGURATION.search(source.name) is not None
        for path in sorted(islice(source.iterdir(), FILES_MAX)):
            if _OTHER_PURPOSE.search(path.name):
                continue
            has_configuration_name = _CONFIGURATION.search(path.stem) is not None
            is_code = path.suffix in _CODE_SUFFIXES and (is_configuration or has_configuration_name)
            if path.is_file() and (is_code or path.suffix in _SUFFIXES):
                yield path
            elif has_configuration_name and depth < 2 and path.is_dir():
                yield from _list_files(path, depth + 1)
