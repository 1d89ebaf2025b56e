"""Finds a container's replacement among the images that the services declare."""

import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from cluster.deployment.catalog import import_service_module, service_name, services_with_module
from orrery.init import emulators
from orrery.init.draft import REGION_VARIABLES
from plugin.images.commands import simple_commands
from plugin.images.container import Container
from plugin.images.replacement import NotReplaceable, Replacement
from plugin.images.support import DatabaseSupport, Image, ImageSupport, JobKind

_BY_SERVICE: dict[str, ImageSupport] = {
    name: import_service_module(name, "operations.images").IMAGES for name in services_with_module("operations.images")
}
SUPPORTS = (*_BY_SERVICE.values(), emulators.IMAGES)
DATABASES = [support.database for support in SUPPORTS if support.database]
_SERVER_PROGRAMS = {"run", *(program for support in SUPPORTS for program in support.server_programs)}
_TOOLS = {program: convert for support in SUPPORTS for program, convert in support.tools.items()}
_TOOL_IMAGES = {image: program for support in SUPPORTS for image, program in support.tool_images.items()}
_WITHOUT_EFFECT = frozenset({"cub", "echo", "exit", "false", "nc", "set", "sleep", "tail", "true", "wait", ":"})
_OPTION_WITH_VALUE = re.compile(r"(?!--no-|--(?:insecure|debug|quiet)$)-[^=]*+")


def supports_of(part: Replacement) -> list[ImageSupport]:
    """Returns the declarations of the services that replace a container."""
    names = dict.fromkeys(map(service_name, part.services))
    return [_BY_SERVICE[name] for name in names if name in _BY_SERVICE]


def database_of(part: Replacement) -> DatabaseSupport | None:
    """Returns the rules of the database that replaces a container, if one does."""
    return next((support.database for support in supports_of(part) if support.database), None)


def find_image(container: Container) -> Image | None:
    """Returns the server's image that a container has, if it has one."""
    return next((image for support in SUPPORTS for image in support.servers if image.matches(container)), None)


def is_job_target(container: Container, kind: JobKind) -> bool:
    """Returns whether a container may be a server that a setup job addresses."""
    image = find_image(container)
    return image is not None and image.job_kind == kind and not _runs_only_tools(container)


def is_known_server(container: Container) -> bool:
    """Returns whether a container runs the image of a server that Orrery has a service for."""
    return not container.is_built and find_image(container) is not None and not _runs_only_tools(container)


def suggest_service(container: Container) -> str:
    """Returns advice for a container whose protocol Orrery serves although it is not converted, or an empty string."""
    if container.base_image and not container.entrypoint and (container.ports or not container.command):
        with suppress(NotReplaceable):
            part = replace_container(Container(container.name, container.base_image))
            if part is not None and part.services:
                return f"its Dockerfile changes {container.base_image}; to do without that, {_advise(part.services[0])}"
    for support in SUPPORTS:
        for service, pattern in support.similar_images.items():
            if not container.is_built and re.fullmatch(pattern, container.image_name):
                return f"its configuration is not converted; to replace it, {_advise(service)}"
    return ""


def _advise(service: str) -> str:
    return f"add {service} to `services`"


def replace_container(container: Container) -> Replacement | None:
    """Returns a container's replacement, or None if it has nothing to do with Orrery. Raises NotReplaceable."""
    if container.is_built:  # Its `image` is only the name of the result.
        return None
    name = container.image_name
    image = find_image(container)
    if name in _TOOL_IMAGES or (image is not None and _runs_only_tools(container)):
        return _replace_setup_job(container, _TOOL_IMAGES.get(name, ""))
    return None if image is None else image.replace(container)


def _runs_only_tools(container: Container) -> bool:
    """Returns whether a container runs the command-line tools of a server's image instead of the server."""
    commands = simple_commands(container)
    programs = {words[0].removesuffix(".sh") for words in commands}
    starts_server = container.ports or programs & _SERVER_PROGRAMS or any("start" in words for words in commands)
    return not starts_server and not programs.isdisjoint(_TOOLS)


def _replace_setup_job(container: Container, program: str) -> Replacement:
    result = Replacement()
    for words in simple_commands(container, program):
        if words[0] in _WITHOUT_EFFECT:
            continue
        convert = _TOOLS.get(words[0])
        if convert is None or not convert(words, result):
            name = " ".join(_name_command(words))
            advice = "move the job's commands to `commands` in [create], without the container's address"
            raise NotReplaceable(f"`{name}` cannot be converted; {advice}")
    regions = [container.environment[name] for name in REGION_VARIABLES if container.environment.get(name)]
    if regions and (result.resources["queues"] or result.resources["sns_topics"]):
        result.environment = dict.fromkeys(REGION_VARIABLES, regions[0]) | result.environment
    return result


def _name_command(words: Sequence[str]) -> list[str]:
    """Returns a command's first words, without URLs, options, and words that may be an option's value."""
    name_words = []
    for previous, word in pairwise(["", *words]):
        is_url_or_option = "://" in word or word.startswith("-")
        if not is_url_or_option and not _OPTION_WITH_VALUE.fullmatch(previous):
            name_words.append(word)
    return name_words[:3]
