"""Recognizes the servers among the containers that compose builds."""

import json
import os
import re
import shlex
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path, PurePosixPath

from orrery.init.images import is_known_server
from orrery.project.env_file import interpolate
from plugin.errors import OperatorError
from plugin.images.container import Build, Container, read_file

_INSTRUCTION = re.compile(r"^[ \t]*+([A-Za-z]++)[ \t]++(.*+)", re.MULTILINE)
_COMMENT = re.compile(r"^[ \t]*+#.*+\n", re.MULTILINE)
_PROXIES = ("nginx", "nginx-unprivileged", "caddy", "haproxy", "httpd", "traefik")
_CATCHER_PACKAGE = re.compile(r"\b(maildev|mailcatcher)\b(?:@([0-9.]++))?")
"""Matches the mail catchers that projects install with npm or gem, and their version."""


@dataclass(slots=True)
class _Stage:
    image: str
    steps: list[str] = field(default_factory=list)
    """The arguments of RUN."""
    environment: dict[str, str] = field(default_factory=dict)
    files: dict[str, Path] = field(default_factory=dict)
    """The sources of COPY and ADD, by their path in the image."""
    programs: dict[str, list[str]] = field(default_factory=dict)
    """The words of ENTRYPOINT and CMD."""


def resolve_build(container: Container) -> Container:
    """Returns the equivalent container of a server's image if the Dockerfile only configures that image.

    Otherwise it returns the container itself, with its `base_image` if that is a server's or a proxy's.
    """
    if container.build is None:
        return container
    try:
        stage = _read_stage(container.build)
    except (OperatorError, ValueError):
        return container
    resolved = replace(
        container,
        build=None,
        image=stage.image,
        environment=stage.environment | container.environment,
        mounts=stage.files | container.mounts,
        entrypoint=container.entrypoint or stage.programs.get("ENTRYPOINT", []),
        command=container.command or stage.programs.get("CMD", []),
    )
    program = PurePosixPath(next(iter([*resolved.entrypoint, *resolved.command]), "")).name
    for package, version in _CATCHER_PACKAGE.findall(" ".join(stage.steps)):
        if package == program:
            return replace(resolved, image=f"{package}:{version or 'latest'}")
    if resolved.image_name in _PROXIES:
        return replace(container, base_image=stage.image)
    if not is_known_server(resolved):
        return container
    if stage.steps:
        return replace(container, base_image=stage.image, entrypoint=resolved.entrypoint, command=resolved.command)
    return resolved


def _read_stage(build: Build) -> _Stage:
    """Returns the target stage with the instructions of its parents. Raises OperatorError or ValueError."""
    path = build.context / build.dockerfile
    if not os.path.isfile(path):  # noqa: PTH113 - it never raises
        raise ValueError("there is no Dockerfile")
    text = _COMMENT.sub("", read_file(path).replace("\r\n", "\n")).replace("\\\n", " ")
    arguments = dict(build.arguments)
    stage = _Stage("")
    stages: dict[str, _Stage] = {}
    for keyword, argument in _INSTRUCTION.findall(text):
        if keyword.upper() == "FROM":
            if build.target and build.target in stages:
                break
            words = [word for word in interpolate(argument, arguments, []).split() if not word.startswith("--")]
            image, *alias = words
            parent = stages.get(image, _Stage(image))
            stage = _Stage(parent.image, [*parent.steps], {**parent.environment}, {**parent.files}, {**parent.programs})
            if alias:
                stages[alias[-1]] = stage
        elif keyword.upper() == "ARG":
            name, _, default = argument.strip().partition("=")
            arguments.setdefault(name, default.strip("'\""))
        else:
            _apply(stage, keyword.upper(), argument.strip(), build.context, arguments)
    return stage


def _apply(stage: _Stage, keyword: str, argument: str, context: Path, arguments: dict[str, str]) -> None:
    """Adds an instruction to a stage. Raises ValueError."""
    if keyword == "RUN":
        stage.steps.append(argument)
    elif keyword in ("ENTRYPOINT", "CMD"):
        stage.programs[keyword] = _split(argument)
    elif keyword == "ENV":
        words = _split(interpolate(argument, arguments | stage.environment, []))
        if words and "=" not in words[0]:  # The old form is `ENV NAME VALUE`.
            words = [f"{words[0]}={' '.join(words[1:])}"]
        for word in words:
            name, _, value = word.partition("=")
            stage.environment[name] = value
    elif keyword in ("COPY", "ADD"):
        *patterns, target = [word for word in _split(argument) if not word.startswith("--")]
        if "--from=" in argument or any("://" in pattern or "**" in pattern for pattern in patterns):
            stage.steps.append(argument)  # The files are not in the context.
            return
        for pattern in patterns:
            for source in _expand_pattern(context, pattern):
                is_into_folder = target.endswith(("/", ".d")) and not os.path.isdir(source)  # noqa: PTH112
                stage.files[str(PurePosixPath(target, source.name if is_into_folder else ""))] = source


def _expand_pattern(context: Path, pattern: str) -> list[Path]:
    relative = pattern.lstrip("/")
    return sorted(context.glob(relative)) if "*" in relative else [context / relative]


def _split(argument: str) -> list[str]:
    """Returns the words of an instruction in JSON form or in shell form. Raises ValueError."""
    with suppress(json.JSONDecodeError, RecursionError):
        words = json.loads(argument)
        if isinstance(words, list):
            return [str(word) for word in words]
    return shlex.split(argument)
