"""Simulates disks that fill up under traffic.

No real disk is filled. A process reads its free-space limit from a file (`runtime/real/quota.py`). The limit is so low
that the service rejects client writes, as it does on a nearly full disk, and its remaining writes soon fail.
"""

import time
from collections.abc import Sequence

from cluster.service.free_space import POLL_INTERVAL_S_MAX
from orrery.monitoring.status import fetch_process_info
from plugin.local.nodes import resolve_node
from plugin.local.state import ClusterDirectory, ClusterState, write_atomically
from runtime.real.quota import POLL_INTERVAL_S

FREE_BYTES = 16 << 20


def fill_disks(directory: ClusterDirectory, nodes: Sequence[str]) -> None:
    """Limits the nodes' free space. Returns when all of them report a full disk, or after a timeout."""
    state = directory.require_state()
    for node in nodes:
        write_atomically(directory.space_limit_path(node), str(FREE_BYTES))
    deadline_s = time.monotonic() + POLL_INTERVAL_S + POLL_INTERVAL_S_MAX
    while time.monotonic() < deadline_s:
        if all(_reports_full_disk(state, node) for node in nodes):
            return
        time.sleep(0.1)


def _reports_full_disk(state: ClusterState, node: str) -> bool:
    notices = fetch_process_info(resolve_node(state, node)).notices
    return any("the disk is full" in notice for notice in notices)
