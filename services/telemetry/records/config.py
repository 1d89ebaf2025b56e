"""The settings of the span and log stores."""

from typing import Annotated

import msgspec
from msgspec import Meta


class RetentionSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [traces] and [logs] sections. The settings of the Raft group's leader apply."""

    retention_s: Annotated[int, Meta(ge=1)] = 15 * 24 * 3600
    """Seconds after their arrival at which records are deleted."""
    retention_bytes: Annotated[int, Meta(ge=64 * 1024)] = 1 << 30
    """Compressed size above which the oldest records are deleted."""
