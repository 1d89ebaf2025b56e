"""Finds and reserves a free range of ports, for `--port-base auto` and for test clusters."""

import errno
import os
import random
import socket
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager

from orrery.addresses.ports import address_family, probe_port
from orrery.supervision.layout import PORT_BASE, PORT_SPAN
from plugin.errors import OperatorError
from plugin.local.nodes import PORT_MAX

RANGE_VARIABLE = "ORRERY_PORT_RANGE"
AUTO_RANGE = "10000-32767"
"""The range for automatically assigned ports. It lies below the ephemeral ranges of Linux and macOS."""
BLOCK = 100
"""The size of a reservable block of ports. Binding the block's last, unused UDP port reserves it."""


@contextmanager
def reserve_ports(host: str, span: int, avoid: Collection[int] = ()) -> Iterator[int]:
    """Yields the first of `span` free ports, which include none of `avoid`. Raises OperatorError if there are none.

    No other process can reserve them until the block ends or this process dies, even while a node is down.
    """
    allowed = _auto_port_range()
    size = _round_up_to_block(span)
    bases = range(_round_up_to_block(allowed.start), allowed.stop - size + 1, size)
    # A random order makes it unlikely that a stopped cluster finds its ports in use when it starts again.
    for base in random.sample(bases, len(bases)):
        overlaps_default_ports = PORT_BASE - size < base < PORT_BASE + PORT_SPAN
        if overlaps_default_ports and RANGE_VARIABLE not in os.environ:
            continue
        if any(base <= port < base + size for port in avoid):
            continue
        with ExitStack() as guards:
            try:
                for port in range(base + BLOCK - 1, base + size, BLOCK):
                    guard = guards.enter_context(socket.socket(address_family(host), socket.SOCK_DGRAM))
                    guard.bind((host, port))
                for port in range(base, base + span):
                    probe_port(host, port, socket.SOCK_STREAM)
                    is_guard_port = port % BLOCK == BLOCK - 1
                    if not is_guard_port:
                        probe_port(host, port, socket.SOCK_DGRAM)
            except OSError as error:
                if error.errno not in (errno.EADDRINUSE, errno.EACCES):
                    raise OperatorError(f"cannot listen on {host}: {error.strerror or error}") from error
                continue
            yield base
            return
    raise OperatorError(
        f"there are no {size} consecutive free ports from {allowed.start} to {allowed.stop - 1}; "
        f"set {RANGE_VARIABLE} to another range"
    )


def _round_up_to_block(number: int) -> int:
    return (number + BLOCK - 1) // BLOCK * BLOCK


def _auto_port_range() -> range:
    text = os.environ.get(RANGE_VARIABLE, AUTO_RANGE)
    first, _, last = text.partition("-")
    is_well_formed = first.isdecimal() and last.isdecimal() and len(text) <= len(f"{PORT_MAX}-{PORT_MAX}")
    if not is_well_formed or not 0 < int(first) <= int(last) <= PORT_MAX:
        raise OperatorError(f"{RANGE_VARIABLE}={text} is not a range of ports such as {AUTO_RANGE}", code=2)
    return range(int(first), int(last) + 1)
