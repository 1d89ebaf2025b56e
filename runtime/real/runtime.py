"""The host's clock and randomness, and everything that a production process gets of the world."""

import random
import time

from runtime.real.cut_links import CuttableNet
from runtime.real.disk import RealDisk
from runtime.real.net import StreamNet
from runtime.real.pulse import pulse
from runtime.real.worker import ProcessWorker
from runtime.runtime import Runtime


class SystemClock:
    """The clocks of the host. `monotonic_s` is the one that event loops use, too."""

    # Called so often that a function around them would show.
    wall_s = staticmethod(time.time)
    monotonic_s = staticmethod(time.monotonic)


class SystemRandomness(random.SystemRandom):
    """The kernel's generator.

    One in the process itself would be faster, but a forked process would repeat its parent's numbers, and a draw costs
    less than a microsecond as it is.
    """

    integer = random.SystemRandom.randrange
    bytes = random.SystemRandom.randbytes


def real_runtime(data_dir: str, cut_links_file: str = "", room_file: str = "") -> Runtime:
    """What a production process uses. Its disk is rooted at `data_dir`, which is made when it is missing.

    Its network loses what `cut_links_file` says, and its disk lacks the room that `room_file` says: see `cut_links.py`
    and `room.py`.

    Raises OSError when the directory cannot be made or written.
    """
    disk = RealDisk(data_dir, room_file)
    net = CuttableNet(StreamNet(), cut_links_file) if cut_links_file else StreamNet()
    return Runtime(SystemClock(), SystemRandomness(), disk, net, ProcessWorker(disk.root), pulse)
