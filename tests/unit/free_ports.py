"""Free ports for test servers that need a port number in advance.

The ports are below the ephemeral range (32768 and up on Linux), so the kernel cannot assign one between the check and
the bind. Each worker of a parallel run has its own ports.
"""

import itertools
import os
import socket
from collections.abc import Iterable

BLOCK = 250
"""Number of ports in a local cluster's block."""
_CLUSTER_PORTS = range(12_000, 24_000)
"""A test can need two spans. Each of three workers has four, because a temporary cluster may take any free ports."""
_CLUSTER_SPAN = 1000
_PORTS = range(24_000, 32_000)

_worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def _cluster_ports_of(worker: int, workers: int) -> range:
    """Returns a worker's share of the cluster ports. It is contiguous, because a cluster can exceed its block."""
    size = max(1, len(_CLUSTER_PORTS) // _CLUSTER_SPAN // workers) * _CLUSTER_SPAN
    start = worker * size % len(_CLUSTER_PORTS)
    return _CLUSTER_PORTS[start : start + size]


OWN_CLUSTER_PORTS = _cluster_ports_of(_worker, _workers)
AUTO_PORT_RANGE = f"{OWN_CLUSTER_PORTS[0]}-{OWN_CLUSTER_PORTS[-1]}"
"""The value of `ORRERY_PORT_RANGE` that confines automatic port bases to this worker's ports."""


def _cycle_ports(own: range) -> "itertools.cycle[int]":
    """Cycles through this worker's ports, from a PID-based offset to avoid collisions with concurrent test runs."""
    first = os.getpid() % len(own)
    return itertools.cycle([*own[first:], *own[:first]])


_ports = _cycle_ports(_PORTS[_worker::_workers])
_blocks = _cycle_ports(OWN_CLUSTER_PORTS[::BLOCK])


def _is_free(port: int) -> bool:
    try:
        with (
            socket.create_server(("127.0.0.1", port)),
            socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams,
        ):
            datagrams.bind(("127.0.0.1", port))
            return True
    except OSError:
        return False


def free_port() -> int:
    """Returns a port that is free for both TCP and UDP."""
    return next(port for port in itertools.islice(_ports, len(_PORTS)) if _is_free(port))


def free_block(extra_offsets: Iterable[int] = ()) -> int:
    """Returns the first of `BLOCK` consecutive free ports. The ports at `extra_offsets` from it are free too.

    Optional services need `extra_offsets`, because their ports lie in a later block.
    """
    offsets = sorted({*range(BLOCK), *extra_offsets})
    # A larger cluster prefers the start of a span, so that it leaves room for a second one.
    for alignment in (_CLUSTER_SPAN, BLOCK) if offsets[-1] >= BLOCK else (BLOCK,):
        for base in itertools.islice(_blocks, len(OWN_CLUSTER_PORTS) // BLOCK):
            fits = base % alignment == 0 and base + offsets[-1] in OWN_CLUSTER_PORTS
            if fits and all(_is_free(base + offset) for offset in offsets):
                return base
    raise AssertionError("no free ports")
