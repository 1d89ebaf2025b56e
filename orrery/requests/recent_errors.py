"""The summary of failed requests that `orrery run` prints after its command has failed."""

from contextlib import suppress

from cluster.pipeline.log_entry import LogEntry
from cluster.pipeline.outcomes import ERRORS
from orrery.requests.cluster_log import local_nodes
from orrery.requests.formatting import displayed_time, format_entry
from plugin.admin_client import Unreachable
from plugin.local.state import ClusterDirectory

LINES_MAX = 5


def format_recent_errors(data_dir: str, since_wall_s: float) -> list[str]:
    """Returns the last errors in the running nodes' request logs, one line for each operation and error code."""
    state = ClusterDirectory(data_dir).require_state()
    entries: list[LogEntry] = []
    for node in local_nodes(data_dir):
        if state.nodes[node.name].is_active:
            with suppress(Unreachable):
                entries += (each for each in node.read() if each.outcome in ERRORS and each.time >= since_wall_s)
    latest = {(each.protocol, each.operation, each.code): each for each in sorted(entries, key=displayed_time)}
    shown = sorted(latest.values(), key=displayed_time)[-LINES_MAX:]
    return [format_entry(entry, max(len(each.node) for each in shown)) for entry in shown]
