"""`orrery up --ports`: also serves the stable addresses on the ports that the original systems use."""

from collections.abc import Mapping
from typing import Literal

from plugin.errors import OperatorError
from plugin.local.state import ClusterState

PortChoice = Literal["auto"] | dict[str, list[int]]
"""`auto` for no standard ports, or the standard ports that are moved or turned off, by name."""


def parse_ports(value: str | Mapping[str, object]) -> PortChoice:
    """Parses the value of `--ports`, or of `ports` in a project file. Raises ValueError."""
    if value == "auto":
        return "auto"
    if value == "standard":
        return {}
    raise ValueError("expected `standard` or `auto`")


def choose_ports(state: ClusterState, choice: PortChoice | None, *, is_running: bool) -> None:
    """Records the choice in the state. None keeps the cluster's ports. Raises OperatorError."""
    ports = state.ports if choice is None else None if choice == "auto" else choice
    if is_running and ports != state.ports:
        raise OperatorError("the cluster is running with other ports; run `orrery down` first")
    state.ports = ports
