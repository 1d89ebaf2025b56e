"""Finds a time zone by a name that a client has sent."""

import re
from contextlib import suppress
from zoneinfo import ZoneInfo

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_+/-]{0,49}")
_MACHINE_DEPENDENT = ("localtime", "posixrules")
"""Members could disagree about these zones."""


def named_zone(name: str) -> ZoneInfo:
    """Returns the zone with an IANA name. Raises ValueError."""
    if _NAME.fullmatch(name) and name not in _MACHINE_DEPENDENT:
        with suppress(KeyError, ValueError, OSError, TypeError):  # The library imports the name's path as a package.
            return ZoneInfo(name)
    raise ValueError(f"unknown time zone {name[:50]!r}; use an IANA name such as Europe/Berlin")
