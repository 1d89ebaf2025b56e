"""Reads and advances the clock of a local cluster through an admin port."""

import msgspec

from cluster.clock.messages import (
    ADVANCE_S_MAX,
    CLOCK_PATH,
    SEVERAL_PROCESSES,
    Advance,
    AdvanceResult,
    ClockReading,
    parse_advance_s,
)
from cluster.users.tokens import read_root_token
from plugin.admin_client import Unreachable, admin_request
from plugin.errors import OperatorError
from plugin.local.nodes import cluster_nodes, require_running_cluster
from plugin.local.state import ClusterDirectory, ClusterState

RESPONSE_S_MAX = ADVANCE_S_MAX + 10.0


def advance(data_dir: str, seconds: float) -> AdvanceResult:
    """Moves the clock forward without a confirmation, and returns when what was due has happened.

    Raises OperatorError.
    """
    request = Advance(parse_seconds(seconds), yes=True)
    return msgspec.json.decode(_call(data_dir, "POST", msgspec.json.encode(request)), type=AdvanceResult)


def read(data_dir: str) -> ClockReading:
    """Returns the cluster's time. Raises OperatorError."""
    return msgspec.json.decode(_call(data_dir, "GET", b""), type=ClockReading)


def parse_seconds(duration: float | str) -> float:
    """Returns the seconds of a number, or of a duration such as `15m`. Raises OperatorError."""
    try:
        return parse_advance_s(duration)
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error


def require_adjustable_cluster(directory: ClusterDirectory) -> ClusterState:
    """Returns the state of a running cluster of one process. Raises OperatorError for any other."""
    state = directory.require_state()
    if state.profile != "small":
        raise OperatorError(SEVERAL_PROCESSES, code=2)
    require_running_cluster(directory, state)
    if not any(node.is_active for node in state.nodes.values()):
        raise OperatorError("the cluster is paused; resume it first")
    return state


def _call(data_dir: str, method: str, body: bytes) -> bytes:
    directory = ClusterDirectory(data_dir)
    state = require_adjustable_cluster(directory)
    node = cluster_nodes(state)[0]
    try:
        response = admin_request(
            node.host,
            node.ports["admin"],
            CLOCK_PATH,
            RESPONSE_S_MAX,
            tls=node.client_certificate,
            token=read_root_token(str(directory.membership_keys)),
            method=method,
            body=body,
        )
    except Unreachable as error:
        raise OperatorError(f"{node.name} does not respond: {error}; see `orrery status`") from error
    if response.status != 200:
        raise OperatorError(response.body.decode(errors="replace").strip())
    return response.body
