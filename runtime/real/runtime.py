"""The host's clock and randomness, and the `Runtime` of a production process."""

import random
import time

from runtime.real.busy_timer import notify_while_busy
from runtime.real.cut_links import PartitionableNet
from runtime.real.disk import RealDisk
from runtime.real.net import EventLoopNet
from runtime.real.worker import ProcessWorker
from runtime.runtime import Net, Runtime


class SystemClock:
    """The host's clocks. `monotonic_s` is the same clock that event loops use."""

    # These are called so often that a wrapper function would have a measurable cost.
    wall_s = staticmethod(time.time)
    monotonic_s = staticmethod(time.monotonic)


class SystemRandomness(random.SystemRandom):
    """The kernel's random number generator.

    An in-process generator would be faster, but a forked process would repeat its parent's numbers, and a call already
    takes less than a microsecond.
    """

    integer = random.SystemRandom.randrange
    bytes = random.SystemRandom.randbytes


def real_runtime(data_dir: str, cut_links_file: str = "", room_file: str = "") -> Runtime:
    """Returns the production runtime. Its disk is rooted at `data_dir`, which is created if it is missing.

    `cut_links_file` injects network partitions, and `room_file` limits free space; see `cut_links.py` and `quota.py`.

    Raises OSError if the directory cannot be created or written.
    """
    disk = RealDisk(data_dir, room_file)
    net: Net = EventLoopNet()
    if cut_links_file:
        net = PartitionableNet(net, cut_links_file)
    return Runtime(SystemClock(), SystemRandomness(), disk, net, ProcessWorker(disk.root), notify_while_busy)
