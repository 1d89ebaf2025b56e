"""Failpoints: named code locations where a test or simulation injects an action, usually a process crash.

A module registers its names at import time, and calls `failpoint(NAME)` at each location. While no failpoint is armed,
a call costs one global lookup.
"""

import itertools
from collections.abc import Callable

_names: set[str] = set()
_armed: dict[str, Callable[[], None]] = {}


class FailpointError(ValueError):
    """No failpoint has the given name."""


def register(name: str) -> str:
    """Declares a failpoint, and returns its name."""
    _names.add(name)
    return name


def registered_names() -> list[str]:
    """Returns the sorted names of the failpoints that imported modules have registered."""
    return sorted(_names)


def failpoint(name: str) -> None:
    """Runs the failpoint's action if it is armed."""
    if _armed and (action := _armed.get(name)) is not None:
        action()


def arm(name: str, action: Callable[[], None], *, skip: int = 0) -> None:
    """Runs `action` each time the failpoint is hit, except the first `skip` times. Raises FailpointError."""
    if name not in _names:
        raise FailpointError(f"no failpoint {name!r}; there are: {', '.join(registered_names())}")
    hits = itertools.count()

    def on_hit() -> None:
        if next(hits) >= skip:
            action()

    _armed[name] = on_hit


def disarm(name: str) -> None:
    """Removes the action of one failpoint."""
    _armed.pop(name, None)


def disarm_all() -> None:
    """Removes the actions of all failpoints."""
    _armed.clear()
