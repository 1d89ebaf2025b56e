"""Finds an init script's calls to AWS APIs and operations that the cluster does not have.

Most scripts ignore a command's failure and exit with 0, so the calls are taken from the nodes' request logs.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

from cluster.deployment.catalog import protocols_with
from cluster.pipeline.core import UNKNOWN
from cluster.pipeline.log_entry import LogEntry
from orrery.requests.cluster_log import cluster_logs
from orrery.requests.node_log import Lease
from plugin.admin_client import Unreachable
from plugin.local.state import ClusterDirectory, ClusterState

NAMES_MAX = 8
_MISSING_OPERATION_CODES = ("InvalidAction", "NotImplemented", "UnknownOperationException")
_LEASE = Lease("init-scripts", record_s=600.0)


@contextmanager
def find_missing_calls(directory: ClusterDirectory, state: ClusterState) -> Iterator[list[str]]:
    """Records requests during the block. The list that it yields has the names of the missing calls afterwards."""
    recording = []
    for log in cluster_logs(directory, state):
        with suppress(Unreachable):
            log.skip(_LEASE)
            recording.append(log)
    names: list[str] = []
    try:
        yield names
    finally:
        entries = []
        for log in recording:
            with suppress(Unreachable):
                entries += log.read(_LEASE._replace(record_s=0))
        entries.sort(key=lambda entry: entry.time)
        for entry in entries:
            name = _missing_call(entry)
            if name and name not in names:
                names.append(name)


def _missing_call(entry: LogEntry) -> str:
    """Returns the name of the API or operation that a request has not found, or an empty string."""
    resource = next(iter(entry.resources), UNKNOWN)
    if entry.protocol == "aws" and entry.code in ("UnsupportedService", "ServiceNotEnabled"):
        return resource
    if entry.code not in _MISSING_OPERATION_CODES:
        return ""
    if entry.operation != UNKNOWN:
        return f"{entry.protocol} {entry.operation}"
    if entry.protocol in protocols_with("blobs"):  # The resource of the others names the operation.
        return f"an {entry.protocol} operation on {resource}"
    return f"{entry.protocol} {resource}"


def describe_missing_calls(script: str, names: list[str]) -> str:
    """Returns the summary line of a script."""
    listed = ", ".join(names[:NAMES_MAX])
    if len(names) > NAMES_MAX:
        listed += f" and {len(names) - NAMES_MAX} more"
    return f"warning: init: `{script}` called AWS APIs or operations that this cluster does not have: {listed}"
