"""`orrery health`: checks a process's readiness. Container health checks run it, so its imports are minimal."""

import os
import sys

from plugin.admin_client import Unreachable, admin_request


def health(admin: str) -> int:
    """Returns 0 if `/readyz` at `host:port` responds with 200. Otherwise prints the reason and returns nonzero."""
    host, _, port = admin.rpartition(":")
    if not host or not port.isdigit():
        print(f"orrery: {admin!r} is not of the form host:port", file=sys.stderr)
        return 2
    host = host.strip("[]")
    if host in ("0.0.0.0", "::"):  # noqa: S104 - what a container listens on is what its own check is told
        host = "127.0.0.1"
    try:
        status, body, _ = admin_request(host, int(port), "/readyz")
    except Unreachable as error:
        print(f"orrery: {admin}: {error}", file=sys.stderr)
        return 1
    print(body.decode(errors="replace"), end="")
    return 0 if status == 200 else 1


def default_admin_address() -> str:
    """Returns the admin address of this container's process."""
    return os.environ.get("ORRERY_ADMIN__LISTEN", "127.0.0.1:2381")
