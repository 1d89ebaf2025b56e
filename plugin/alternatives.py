"""The operations that a service lists as `ALTERNATIVES`, so that `orrery fault` can warn of a rule that misses one."""

from typing import NamedTuple


class Alternative(NamedTuple):
    """An operation that a client sends in place of `expected`."""

    protocol: str
    expected: str
    sent: str
    client: str
    pattern: str = ""
    """A pattern that matches both operations, if there is one."""
