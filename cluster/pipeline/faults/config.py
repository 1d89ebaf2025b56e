"""The section `[faults]` of every service's configuration."""

from typing import Annotated

import msgspec


class FaultsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[faults]` configuration section, for the rules of `orrery fault`."""

    enabled: bool = False
    """Whether the holder of the cluster key may add rules that make client requests fail. `orrery up` sets it."""
    nodes: tuple[Annotated[str, msgspec.Meta(pattern="^[^=]+=[^=]+$")], ...] = ()
    """Nodes to which the fault API sends rules even if gossip has not found them, as name=host:port of their admin
    ports. `orrery up` sets it.
    """
    processes_dir: str = ""
    """The folder that records which processes `kill-client` may kill. Only `orrery run` and `orrery explore` set it."""
