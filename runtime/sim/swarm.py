"""Swarm testing: each seed gets its own random fault rates and timings, so that runs differ in kind.

Many runs with a few severe faults each find more bugs than runs in which everything fails slightly (Groce et al.,
"Swarm Testing", ISSTA 2012). Most seeds therefore leave many options at their fault-free values.
"""

import random
from dataclasses import dataclass, replace

from runtime.sim.scheduler import Schedule


@dataclass(frozen=True, slots=True)
class SwarmOptions:
    """The parameters of one simulated world. The defaults inject no faults."""

    schedule: Schedule = Schedule.FIFO
    """The policy for choosing which ready task or callback runs next."""
    latency_s: float = 0.0005
    """The median one-way latency in seconds of a simulated TCP segment."""
    latency_sigma: float = 0.2
    """Spread of the latency: the standard deviation of its logarithm."""
    spike_probability: float = 0.0
    """Probability that a segment has a latency spike, as after a TCP retransmission."""
    spike_s_max: float = 0.2
    """Maximum seconds that a latency spike adds to a segment's normal latency."""
    bandwidth_bytes_s: float = 125e6
    """Bandwidth of each direction between two hosts, in bytes per second."""
    window_bytes: int = 256 << 10
    """Maximum bytes per connection that are sent but not yet read by the peer."""
    split_probability: float = 0.0
    """Probability that a read returns only part of the received data."""
    connect_timeout_s: float = 20.0
    """The timeout in seconds of an unanswered connection attempt."""
    user_timeout_s: float = 30.0
    """The seconds that sent bytes may stay unacknowledged before the connection breaks (TCP_USER_TIMEOUT)."""
    refuse_probability: float = 0.5
    """Probability, per crash, that connecting to the powered-off host fails with an error instead of timing out."""
    clock_offset_s_max: float = 0.0
    """The maximum initial offset in seconds of a host's wall clock from the simulated true time."""
    clock_drift_max: float = 0.0
    """Maximum drift of a host's clocks, as a fraction."""
    disk_latency_s: float = 0.00005
    """The mean latency in seconds of a disk read or write."""
    sync_latency_s: float = 0.0005
    """The mean additional latency in seconds of a disk sync."""
    datagram_loss_probability: float = 0.0
    """Loss probability of each IP packet of a datagram. Loopback traffic is never lost."""
    datagram_double_probability: float = 0.0
    """Probability that a datagram is duplicated."""
    datagram_late_probability: float = 0.0
    """Probability that a datagram is delayed by up to `spike_s_max`, which reorders it."""
    mtu_bytes: int = 1_500
    """Maximum IP packet size, including headers. A larger datagram is fragmented, and lost if any fragment is."""

    @staticmethod
    def sample(source: random.Random) -> "SwarmOptions":
        pick = source.choice
        uniform = source.uniform
        options = SwarmOptions(
            schedule=pick((Schedule.FIFO, Schedule.RANDOM, Schedule.PRIORITY)),
            latency_s=pick((0.0001, 0.0005, 0.002, 0.02)),
            latency_sigma=pick((0.0, 0.2, 1.0)),
            spike_probability=pick((0.0, 0.0, 0.001, 0.02)),
            spike_s_max=pick((0.05, 0.2, 1.0)),
            bandwidth_bytes_s=pick((125e6, 125e6, 10e6, 1e6)),
            window_bytes=pick((4 << 10, 64 << 10, 256 << 10, 4 << 20)),
            split_probability=pick((0.0, 0.0, 0.1, 0.9)),
            connect_timeout_s=pick((3.0, 20.0, 127.0)),
            user_timeout_s=pick((5.0, 30.0, 900.0)),
            refuse_probability=pick((0.0, 0.5, 1.0)),
            clock_offset_s_max=pick((0.0, 0.5, 100.0)),
            clock_drift_max=pick((0.0, 0.0001, 0.01)),
            disk_latency_s=pick((0.00002, 0.0001, 0.002)),
            sync_latency_s=pick((0.0001, 0.001, uniform(0.001, 0.03))),
        )
        # These two unused draws keep existing seeds reproducible. For the same reason, draw new options last.
        pick((0, 1))
        pick((0, 1))
        return replace(
            options,
            datagram_loss_probability=pick((0.0, 0.0, 0.01, 0.1)),
            datagram_double_probability=pick((0.0, 0.0, 0.02)),
            datagram_late_probability=pick((0.0, 0.0, 0.02)),
        )
