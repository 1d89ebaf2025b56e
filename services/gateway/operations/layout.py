"""The gateway's settings that follow from the layout of a local cluster."""

from plugin.local.nodes import cluster_ports
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.toml_writer import Value


def layout_settings(directory: ClusterDirectory, state: ClusterState) -> dict[str, Value]:
    """Returns the settings by their dotted paths."""
    settings: dict[str, Value] = {
        "gateway.sites_dir": str(directory.sites_dir),
        "gateway.private_paths": [str(path) for path in directory.private_paths],
    }
    if state.proxies_http:
        settings["gateway.loopback_proxy"] = True
        settings["gateway.cluster_ports"] = cluster_ports(state)
    return settings
