"""The section `[clock]` of every service's configuration."""

import msgspec


class ClockSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[clock]` configuration section, for `orrery clock`."""

    single_process: bool = False
    """Whether all nodes of the cluster share this process, so that their clock can be advanced. `orrery up` sets it."""
    temporary: bool = False
    """Whether the data is disposable, so that an advance needs no confirmation. `orrery run` and the fixtures set it.
    """
