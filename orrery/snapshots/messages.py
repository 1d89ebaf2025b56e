"""The internal API through which commands reach the savepoints of a cluster that runs in one process."""

import msgspec

SET_PATH = "/savepoints/set"
RELEASE_PATH = "/savepoints/release"
RESTORE_PATH = "/savepoints/restore"
NOT_RESTORED = 503
"""The status of a restore that needs a restart of the process."""


class SavepointRequest(msgspec.Struct, frozen=True):
    """The body of all three requests."""

    sources: dict[str, str]
    """The checkpoint's ID for each service that the request concerns."""
    fallback: dict[str, str] | None = None
    """The checkpoints that replace `sources` if a restore is interrupted."""
    ends_faults: bool = False
    """Whether a restore first removes all fault rules."""
