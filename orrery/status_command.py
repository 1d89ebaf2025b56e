"""The command `orrery status`, for a local cluster or for one that is found through its registry."""

import json
from dataclasses import asdict

from orrery.status import DEV_MODE_NOTICE, collect_status, format_status
from plugin.local.state import ClusterDirectory


def status(directory: ClusterDirectory, *, as_json: bool, registry: str | None = None) -> int:
    """Prints one row per process. Raises OperatorError if there is no cluster; `--json` prints an empty list first."""
    if registry is not None:
        from orrery.console.clusters import DiscoveredCluster
        from orrery.registry_discovery import parse_addresses

        cluster = DiscoveredCluster(parse_addresses(registry), directory)
        found = cluster.status_report(cluster.nodes())
        print(json.dumps([asdict(row) for row in found.rows], indent=2) if as_json else format_status(found))
        return 0
    state = directory.load()
    if as_json:
        rows = collect_status(directory, state).rows if state is not None else []
        print(json.dumps([asdict(row) for row in rows], indent=2))
    elif state is not None:
        print(format_status(collect_status(directory, state)))
        if state.dev:
            print(f"\n{DEV_MODE_NOTICE}")
    directory.require_state()
    return 0
