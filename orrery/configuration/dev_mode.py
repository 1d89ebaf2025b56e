"""`orrery up --dev`: the behavior that test suites expect of an emulator."""

from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory, ClusterState
from runtime.loopback import is_loopback
from runtime.toml_writer import Value


def choose_dev_mode(state: ClusterState, dev: bool | None, *, is_running: bool) -> None:
    """Turns development mode on or off in the state. None keeps the cluster's mode. Raises OperatorError."""
    if dev is not None and dev != state.dev:
        if is_running:
            raise OperatorError(f"the cluster is running with{'out' if dev else ''} --dev; run `orrery down` first")
        state.dev = dev
    if state.dev and (state.certificates or state.users_keys_file):
        raise OperatorError("--dev cannot be combined with --users or --secure", code=2)


def require_insecure_for_dev_mode(state: ClusterState, *, insecure: bool) -> None:
    """Raises OperatorError if a cluster that enters development mode can be reached from other machines."""
    if state.dev and not insecure and (state.ports_are_public or not is_loopback(state.host)):
        raise OperatorError(
            "the cluster is reachable from other machines, and --dev accepts any credentials. "
            "Add --insecure to accept that.",
            code=2,
        )


def dev_mode_settings(directory: ClusterDirectory, state: ClusterState) -> dict[str, Value]:
    """Returns the settings that development mode gives a node, by dotted path."""
    return {"dev.enabled": True, "dev.init_marker": str(directory.init_marker)} if state.dev else {}
