"""Makes the names in `[hosts]` resolve for the processes of `orrery run` and `orrery explore`, and for no others.

They get a mount namespace in which a copy covers /etc/hosts. They keep the machine's network, so their servers and
their connections to other hosts work as usual. See docs/decisions/0221-host-names.md.
"""

import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from orrery.addresses.namespaces import MountNamespace, acquire_privilege
from plugin.local.discovery import PROJECT_BYTES_MAX, locate
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.toml import parse_toml

SYSTEM_HOSTS = Path("/etc/hosts")
_NO_NAMESPACE = "this system does not allow a private mount namespace"
_NOT_READ = "the system's resolver, such as nscd or systemd-resolved, does not read a private hosts file"


def project_has_hosts() -> bool:
    """Returns whether the project file has `[hosts]`. It avoids the project's parser, whose import takes long."""
    file = locate().project_file
    if file is None:
        return False
    with suppress(OSError, ValueError):  # The cluster's start reports an invalid file.
        content = read_bytes_blocking(str(file), PROJECT_BYTES_MAX)
        document = parse_toml(decode_text(content, str(file)))
        return bool(document.get("hosts"))
    return False


def acquire_hosts_privilege() -> None:
    """Lets threads create `PrivateHosts`, if the project needs it. The process must have only one thread."""
    if project_has_hosts():
        acquire_privilege(MountNamespace)


class PrivateHosts:
    """The hosts file of one thread and of the processes that it starts. Only that thread may use this object."""

    def __init__(self) -> None:
        self._namespace: MountNamespace | None = None
        with suppress(OSError):
            self._namespace = MountNamespace()

    def add(self, addresses: Mapping[str, str], copy: Path) -> dict[str, str]:
        """Gives each name its address, in a new file at `copy`. Returns the cause for each name that fails."""
        if self._namespace is None:
            return dict.fromkeys(addresses, _NO_NAMESPACE)
        try:
            original = SYSTEM_HOSTS.read_text(encoding="latin-1")
            copy.write_text(format_hosts(original, addresses), encoding="latin-1")
            copy.chmod(0o644)  # Root's commands may change to another user.
            self._namespace.cover(SYSTEM_HOSTS, copy)
        except OSError as error:
            return dict.fromkeys(addresses, f"a private copy of {SYSTEM_HOSTS} cannot be mounted: {error.strerror}")
        return {name: _NOT_READ for name, address in addresses.items() if not _resolves_to(name, address)}


def format_hosts(original: str, addresses: Mapping[str, str]) -> str:
    """Returns a hosts file with `addresses`, and the other names of `original`.

    A resolver returns the addresses of all lines that have a name, so the names are removed from the original lines.
    """
    lines = [f"{address} {name}" for name, address in addresses.items()]
    for line in original.split("\n"):
        entry, _, _ = line.partition("#")
        words = entry.split()
        names = [name for name in words[1:] if name.lower() not in addresses]
        if names:
            lines.append(" ".join([words[0], *names]))
    return "\n".join(lines) + "\n"


def _resolves_to(name: str, address: str) -> bool:
    try:
        return socket.gethostbyname(name) == address
    except OSError:
        return False
