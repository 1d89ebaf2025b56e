"""Decides whether a setup job belongs to a server that Orrery replaces."""

import re
from collections.abc import Sequence

from cluster.service.web_guard import LOCALSTACK_DOMAIN
from orrery.init.images import SUPPORTS, is_job_target
from plugin.images.commands import simple_commands
from plugin.images.container import Container
from plugin.images.support import JobKind

_ENDPOINT_VARIABLES = ("MC_HOST_", "AWS_ENDPOINT_URL", "RPK_BROKERS")
_HOST = re.compile(
    r"(?<![a-zA-Z])(?:https?|PLAINTEXT)://(?:[^@/\s]*+@)?([\w.-]++)|(?<![^\s=,])([a-z][\w.-]*+):[0-9]{4,5}(?![^\s,])"
)
_COMPANIONS = tuple(name for support in SUPPORTS for name in support.companions.values())
_LOCAL_HOSTS = ("127.0.0.1", "0.0.0.0", "host.docker.internal", LOCALSTACK_DOMAIN)  # noqa: S104 - nothing listens


def find_other_target(job: Container, replaced: Sequence[Container], kept: Sequence[Container], kind: JobKind) -> str:
    """Returns a server that a job may set up and that Orrery does not replace, or an empty string.

    If a server of the job's kind stays in compose, the job must name only replaced ones, and at least one.
    """
    hosts = _named_hosts(job)
    replaced_hosts = {host for container in replaced for host in container.host_names}
    for container in kept:
        if hosts.intersection(container.host_names) and not container.image_name.endswith(_COMPANIONS):
            return container.name
    unreplaced_hosts = hosts - replaced_hosts
    external = [host for host in unreplaced_hosts if "." in host and not host.endswith(_LOCAL_HOSTS)]
    if external:
        return min(external)
    if hosts and not unreplaced_hosts:
        return ""
    return next((container.name for container in kept if is_job_target(container, kind)), "")


def _named_hosts(job: Container) -> set[str]:
    """Returns the hosts in a job's commands, and in the variables that the commands or their programs read."""
    commands = [" ".join(words) for words in simple_commands(job) if words[0] != "echo"]
    script = " ".join(commands)
    values = [
        value for name, value in job.environment.items() if name in script or name.startswith(_ENDPOINT_VARIABLES)
    ]
    hosts = {job.network_of}
    for match in _HOST.finditer(" ".join([script, *values])):
        url_host, address_host = match.groups()
        hosts.add(url_host or address_host)
    for name in re.findall(r"://\$\{?(\w++)", script):  # The host of a URL can be a variable.
        hosts.add(job.environment.get(name, ""))
    without_aliases = {job.links.get(host, host) for host in hosts}
    return without_aliases - {""}
