"""Makes the names in `[hosts]` resolve for the processes of `orrery run` and `orrery explore`, and for no others.

They get a mount namespace in which a copy covers /etc/hosts. They keep the machine's network, so their servers and
their connections to other hosts work as usual. See docs/decisions/0221-host-names.md.
"""

import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from orrery.testing.namespaces import MountNamespace, acquire_privilege
from plugin.local.discovery import PROJECT_BYTES_MAX, locate
from runtime.real.text_file import decode_text, read_bytes_blocking
from runtime.toml import parse_toml

SYSTEM_HOSTS = Path("/etc/hosts")
NO_NAMESPACE = "this system does not allow a private mount namespace"
_NOT_READ = "the system's resolver, such as nscd or systemd-resolved, does not read a private hosts file"


def read_host_names(project_dir: Path | None = None) -> list[str]:
    """Returns the names in the project's `[hosts]`. It avoids the project's parser, whose import takes long."""
    file = locate(project_dir).project_file
    if file is None:
        return []
    with suppress(OSError, ValueError):  # The cluster's start reports an invalid file.
        content = read_bytes_blocking(str(file), PROJECT_BYTES_MAX)
        document = parse_toml(decode_text(content, str(file)))
        hosts = document.get("hosts")
        if isinstance(hosts, dict):
            return [name.lower() for name in hosts]
    return []


def acquire_hosts_privilege() -> None:
    """Lets threads create a `MountNamespace`, if the project needs one. The process must have only one thread."""
    if read_host_names():
        acquire_privilege(MountNamespace)


def cover_hosts_file(namespace: MountNamespace, addresses: Mapping[str, str], copy: Path) -> dict[str, str]:
    """Gives each name its address in a namespace, with a new file at `copy`. Returns the cause for each that fails."""
    try:
        original = SYSTEM_HOSTS.read_text(encoding="latin-1")
        copy.write_text(format_hosts(original, addresses), encoding="latin-1")
        copy.chmod(0o644)  # Root's commands may change to another user.
        namespace.cover(SYSTEM_HOSTS, copy)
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
