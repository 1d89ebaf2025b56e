"""`orrery up --dev`: the behavior that test suites expect of an emulator."""

from cluster.deployment.topology import Node
from plugin.errors import OperatorError
from plugin.local.state import ClusterState
from runtime.toml_writer import Value


def choose_dev_mode(state: ClusterState, dev: bool | None, *, is_running: bool) -> None:
    """Turns development mode on or off in the state. None keeps the cluster's mode. Raises OperatorError."""
    if dev is not None and dev != state.dev:
        if is_running:
            raise OperatorError(f"the cluster is running with{'out' if dev else ''} --dev; run `orrery down` first")
        state.dev = dev
    if state.dev and (state.certificates or state.users_keys_file):
        raise OperatorError("--dev cannot be combined with --users or --secure", code=2)


def dev_mode_settings(state: ClusterState, node: Node) -> dict[str, Value]:
    """Returns the settings that development mode gives a node, by dotted path."""
    return {"dev.enabled": True} if state.dev else {}
