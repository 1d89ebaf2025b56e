"""The `orrery` command with fake_service.py replacing the services, for tests that run it as a process."""

import os
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path

from cluster.deployment.topology import Node
from orrery.cli import up
from orrery.main import main
from orrery.supervision import supervisor
from plugin.local.state import ClusterDirectory

FAKE = Path(__file__).with_name("fake_service.py")


def fake_argument(config_file: Path) -> str:
    """Returns the argument of fake_service.py for the node that a configuration file describes."""
    config = tomllib.loads(config_file.read_text())
    section = config[config["node"].rpartition("-")[0]]
    addresses = config["admin"]["listen"], section.get("listen", ""), section.get("peer_listen", "")
    return ",".join((config["node"], *addresses))


def serve_fake(directory: ClusterDirectory, nodes: Sequence[Node], log: Path, *, insecure: bool = False) -> int:
    """Replaces `supervisor.serve_nodes`."""
    arguments = [fake_argument(directory.config_path(node.name)) for node in nodes]
    os.execv(sys.executable, [sys.executable, "-S", str(FAKE), str(directory.root), *arguments])


if __name__ == "__main__":
    supervisor.serve_nodes = serve_fake
    supervisor.preload_services = supervisor.preload_config = lambda *_: None
    up.REGISTERED_S_MAX = 0.0
    sys.exit(main())
