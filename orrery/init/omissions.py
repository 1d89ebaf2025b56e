"""Reports the parts of a replaced container that no replacement takes over, whatever its image is."""

import re
from collections.abc import Iterator
from itertools import chain
from pathlib import PurePosixPath

from orrery.init.images import SUPPORTS, find_image
from orrery.init.routes import find_indirect_variables, proxy_hosts, with_mounted_variables
from plugin.images.commands import simple_commands
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import Replacement, Task

_AUTHENTICATION = re.compile(r"PASS|SECRET|TOKEN|(?<![A-Z])ACL|AUTH|JAAS", re.IGNORECASE)
_NOT_A_CREDENTIAL = re.compile(r"AWS_|ALLOW_|LOCALSTACK_|REDISCLI_")
"""The variables of the container's own clients, those that turn authentication off, and license keys."""
_STATE_PATH = re.compile(
    r"/var/(lib|log|run)/.*|/(run|dev|sys|bitnami|export)(/.*)?|/tmp|/etc/(localtime|timezone|passwd|group)"
    r"|.*/(\w*+[_-]?data[0-9-]*+|\w*data|logs?|kafka-logs|kraft-combined-logs|localstack|maildir|storage)|/data/.*"
)
"""Matches the mounts that have a server's data or logs, or parts of the host's system."""
_INIT_PATH = re.compile(r"/docker-entrypoint-init|/etc/\w++/init")
_SERVER_PROGRAM = re.compile(
    r"^-|\.conf$|server|entrypoint|start|run|docker"
    "|^(mc|mkdir|rm|chown|chmod|sleep|echo|wait|exec|set|exit|java|agent|redpanda|rpk)$"
)
"""Matches the first words of the commands that start a server or prepare its directories."""
_KNOWN_OPTION = re.compile(
    "port|addr|listen|url|bind|dir|path|log|save|append|name|cluster|seeds|memory|smp|overprov|node|check|mode|quiet"
    "|requirepass|databases|loadmodule|^--set$"
)
"""Matches the options that are converted or reported elsewhere, and those for addresses, storage and resources."""
_CONVERTED_OPTIONS = {name for support in SUPPORTS for name in support.server_options}


def describe_omissions(project: ComposeProject, container: Container, part: Replacement) -> Iterator[str]:
    """Yields a note for each kind of omission."""
    unread = [key for key in dict.fromkeys(container.unread) if key not in part.converted]
    if unread:
        yield Task(f"these keys are not read: {', '.join(unread)}; repeat their effect in [settings] or [create]")
    if not part.services:
        return
    if credentials := _find_credentials(project, container, part):
        yield f"these variables, which may control access, are not converted: {', '.join(credentials)}"
    yield from _describe_mounts(container, part)
    if not part.reports_command:
        yield from _describe_command(container)
    yield from _describe_labels(project, container)
    if project.is_network_shared(container):  # The other published ports belong to those containers.
        return
    unserved = ", ".join(str(host) for host, _ in container.ports if host not in part.host_ports)
    if unserved and not part.host_ports:
        yield Task(f"its published ports are not served: {unserved}; if clients use one, add it to `ports`")
    elif unserved:
        yield f"these published ports are not served: {unserved}"


def is_state_path(container: Container, target: str) -> bool:
    """Returns whether a path in a server's container has its data or its logs."""
    if PurePosixPath(target).suffix not in ("", ".sock"):  # A file in such a directory is a dump or configuration.
        return False
    is_named = target in container.command or container.environment.get("PGDATA", "").startswith(target)
    return is_named or _STATE_PATH.fullmatch(target) is not None


def find_anonymous_volumes(container: Container) -> list[str]:
    """Returns the paths at which a server's definition or its image may have a volume without a name."""
    name = container.image_name
    image = find_image(container)
    if "bitnami" in container.image:
        declared = [f"/bitnami/{name}", f"/bitnami/{name}/data"]
    else:
        declared = image.declared_volumes(container) if image else []
    paths = dict.fromkeys([*container.anonymous_volumes, *declared])
    return [path for path in paths if path not in container.mounts and path not in container.opaque_mounts]


def has_unmounted_data(container: Container) -> bool:
    """Returns whether a server stores data on disk that is not known to be in a volume or a bind mount."""
    image = find_image(container)
    if image is None or not image.is_durable:
        return False
    targets = {*container.mounts, *container.opaque_mounts, *container.anonymous_volumes}
    name = container.image_name
    if "bitnami" in container.image:
        directories = ("/bitnami", f"/bitnami/{name}", f"/bitnami/{name}/data")
        return name != image.bitnami_name and targets.isdisjoint(directories)
    targets.update(find_anonymous_volumes(container))
    return not image.has_data_in(container, targets)


def _find_credentials(project: ComposeProject, container: Container, part: Replacement) -> list[str]:
    converted_values = {*map(str, part.settings.values()), *part.environment.values(), *part.passwords}
    # An environment file often has the application's variables too.
    prefixes = tuple(name[:5].upper() for name in (container.image_name, *part.services))
    credentials = []
    for name, value in project.without_shared_variables(container).environment.items():
        is_converted = value in converted_values or name in part.converted
        is_credential = _AUTHENTICATION.search(name) and not _NOT_A_CREDENTIAL.match(name)
        is_for_server = name in container.declared or name.startswith(prefixes)
        if value and is_credential and is_for_server and not is_converted:
            credentials.append(name)
    return credentials


def _describe_mounts(container: Container, part: Replacement) -> Iterator[str]:
    for target, origin in container.opaque_mounts.items():
        if _INIT_PATH.match(target):
            advice = "copy them to the project's directory, mount them from there, and repeat `orrery init`"
            yield Task(f"the init files of the {origin} at {target} will not run; {advice}")
    targets = (*container.mounts, *container.opaque_mounts)
    unused = [target for target in targets if _is_omitted_mount(container, part, target)]
    if unused:
        advice = "if they configure or seed the server, check whether [settings] or [create] can replace them"
        yield Task(f"these mounts are not used: {', '.join(unused)}; {advice}")


def _is_omitted_mount(container: Container, part: Replacement, target: str) -> bool:
    """Returns whether a mount may configure or seed the server, and is neither converted nor reported elsewhere."""
    is_converted = any(PurePosixPath(path).is_relative_to(target) for path in part.converted)
    if is_converted or is_state_path(container, target):
        return False
    if not _INIT_PATH.match(target):
        return True
    source = container.mounts.get(target)
    # Init files in a volume, and those of a database, have their own notes.
    if source is None or part.resources["databases"]:
        return False
    return not any(path.is_relative_to(source) for path in part.init)


def _describe_command(container: Container) -> Iterator[str]:
    commands = simple_commands(container)
    programs = dict.fromkeys(words[0] for words in commands if not _SERVER_PROGRAM.search(words[0]))
    others = [program for program in programs if program not in container.image]
    if others:
        yield Task("its own command does not run; if it does more than start the server, repeat that in [create]")
    server_commands = [words for words in commands if words[0] not in (*others, "mc")]
    matches = [re.match(r"--[\w.-]++", word) for word in chain.from_iterable(server_commands)]
    options = [match[0] for match in matches if match]
    unknown = [name for name in dict.fromkeys(options) if not _KNOWN_OPTION.search(name)]
    dropped = [name for name in unknown if name.removeprefix("--") not in _CONVERTED_OPTIONS]
    if dropped:
        yield f"these options are not converted: {', '.join(dropped)}"


def _describe_labels(project: ComposeProject, server: Container) -> Iterator[str]:
    if hosts := proxy_hosts(server):
        proxied = Container(server.name, labels=server.labels, declared=server.declared)
        clients = [with_mounted_variables(each) for each in project.containers.values() if each is not server]
        names = dict.fromkeys(name for client in clients for name in find_indirect_variables(client, proxied))
        places = ", ".join(name for name in names if name != "VIRTUAL_HOST") or "its clients"
        yield Task(f"the proxy no longer routes {', '.join(hosts)} to it; use the server's own address in {places}")
    elif server.labels:
        yield "its labels are not taken over"
