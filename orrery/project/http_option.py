"""The option `--http`, which sends a command's plain HTTP requests for loopback servers through the gateway.

`HTTP_PROXY` cannot do this. It applies to all hosts except those in `NO_PROXY`, so it would also capture the requests
for other hosts, and many clients ignore it. The files in `http_hooks/` select the requests in the client instead.
"""

import json
import os
from collections.abc import Mapping
from pathlib import Path

from cluster.deployment.catalog import SERVICES
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes, cluster_ports
from plugin.local.state import ClusterState
from runtime.loopback import is_loopback

PROXY_SERVICE = next(name for name, spec in SERVICES.items() if spec.proxies_http)
_HOOKS = Path(__file__).with_name("http_hooks")


def require_plain_loopback(host: str, *, secure: bool) -> None:
    """Raises OperatorError if the gateway would use TLS, or would give other machines access to this one's loopback."""
    if secure or not is_loopback(host):
        raise OperatorError("--http cannot be combined with --secure, or with a --host other than loopback", code=2)


def hook_variables(state: ClusterState, environment: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that load the hooks into the Python and Node processes of a command."""
    proxy = next(node for node in cluster_nodes(state) if node.service.proxies_http)
    import_paths = (str(_HOOKS), environment.get("PYTHONPATH"))
    preload = json.dumps(str(_HOOKS / "preload.cjs"), ensure_ascii=False)
    node_options = (f"--require {preload}", environment.get("NODE_OPTIONS"))
    return {
        "ORRERY_HTTP_PROXY": f"http://{proxy.address('client')}",
        "_ORRERY_CLUSTER_PORTS": ",".join(map(str, cluster_ports(state))),
        "PYTHONPATH": os.pathsep.join(filter(None, import_paths)),
        "NODE_OPTIONS": " ".join(filter(None, node_options)),
    }
