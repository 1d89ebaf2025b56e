"""The deterministic simulator: entire clusters in one thread and in virtual time, with seeded disk and network faults.

Start with `world.py`: a `World` is created from a seed, and a scenario runs in it. Each host runs production code with
its own clocks (`clocks.py`) and disk (`disk.py`). `loop.py` runs the callbacks of all hosts in the order that
`scheduler.py` chooses, and `incarnation.py` tracks which process owns them so that it can be killed. The network is
`net.py`, built on `wire.py` (delay and loss), `connecting.py` and `transport.py` (TCP), and `datagrams.py` (UDP).
`swarm.py` derives fault rates from the seed, `trace.py` records events, and `guard.py` detects code that bypasses the
simulator. docs/simulator.md explains how to write scenarios.
"""

from runtime.sim.clocks import SeededRandomness
from runtime.sim.disk import PowerLost, SimDisk
from runtime.sim.errors import (
    Deadlock,
    DeterminismLeak,
    HostCrashed,
    HostDown,
    LimitReached,
    NotSimulated,
    SimulationFailed,
)
from runtime.sim.loop import SimLoop
from runtime.sim.scheduler import Schedule
from runtime.sim.swarm import SwarmOptions
from runtime.sim.trace import TraceEvent
from runtime.sim.world import Outcome, SimHost, SimLimits, World, run

__all__ = [
    "Deadlock",
    "DeterminismLeak",
    "HostCrashed",
    "HostDown",
    "LimitReached",
    "NotSimulated",
    "Outcome",
    "PowerLost",
    "Schedule",
    "SeededRandomness",
    "SimDisk",
    "SimHost",
    "SimLimits",
    "SimLoop",
    "SimulationFailed",
    "SwarmOptions",
    "TraceEvent",
    "World",
    "run",
]
