"""The command `orrery status`, for a local cluster or for one that is found through its registry."""

import json
import sys
from contextlib import suppress
from dataclasses import asdict

from orrery.monitoring.status import DEV_MODE_NOTICE, collect_status, format_status
from plugin.local.liveness import is_alive
from plugin.local.nodes import console_url, report_held_deliveries, require_running_cluster
from plugin.local.state import ClusterDirectory, ClusterState


def status(directory: ClusterDirectory, *, as_json: bool, registry: str | None = None) -> int:
    """Prints one row per process. Raises OperatorError if there is no cluster; `--json` prints an empty list first.

    The table also ends with that error if no node runs. JSON does not, because its reader gets each node's state.
    """
    if registry is not None:
        from orrery.console.clusters import DiscoveredCluster
        from orrery.monitoring.registry_discovery import parse_addresses

        cluster = DiscoveredCluster(parse_addresses(registry), directory)
        found = cluster.status_report(cluster.nodes())
        print(json.dumps([asdict(row) for row in found.rows], indent=2) if as_json else format_status(found))
        return 0
    state = directory.load()
    if as_json:
        rows = collect_status(directory, state).rows if state is not None else []
        print(json.dumps([asdict(row) for row in rows], indent=2))
    elif state is not None:
        report = collect_status(directory, state)
        print(format_status(report))
        if report.nodes_with_fault_rules:
            _print_fault_rules(directory, state)
        if state.dev:
            print(f"\n{DEV_MODE_NOTICE}")
        # Scripts parse the table. The key is omitted because users paste this output into bug reports.
        if sys.stdout.isatty() and is_alive(state.console_pid, state.console_start):
            print(f"\nConsole: {console_url(state)} (`orrery console` prints the URL with its key)")
        sys.stdout.flush()
        report_held_deliveries(state)
        require_running_cluster(directory, state)
    directory.require_state()
    return 0


def _print_fault_rules(directory: ClusterDirectory, state: ClusterState) -> None:
    from orrery.faults.client import local_client
    from orrery.faults.formatting import format_rules

    with suppress(PermissionError):  # The rules need the cluster key, and the status does not.
        if rules := local_client(directory, state).read().rules:
            print(f"\n{format_rules(rules)}")
