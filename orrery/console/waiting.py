"""A small stand-in that waits for the first browser and then executes the console.

    python -I -S waiting.py DESCRIPTOR STATE ASKS HISTORY PYTHON ARGUMENT...

Most consoles are never opened, and the console uses 30 MB. This script only holds the listening socket and uses 3 MB,
or 9 MB once it starts writing the history after 30 seconds. When a client connects, the console replaces it and accepts
the connection. The console executes this script again after an idle period.
"""

import os
import select
import sys

EVERY_S = 30.0
"""The interval in seconds between two entries in the console's history file."""

if __name__ == "__main__":
    listening = int(sys.argv[1])
    files = sys.argv[2:5]
    console = sys.argv[5:]
    look = None
    directory = os.open(files[0].rpartition("/")[0], os.O_RDONLY)
    while not select.select([listening], [], [], EVERY_S)[0]:
        if not os.access("config", os.F_OK, dir_fd=directory):
            sys.exit()  # The cluster's directory was deleted.
        if look is None:
            sys.path.insert(0, __file__.rpartition("/orrery/console/")[0])
            from pathlib import Path

            from orrery.console.sampler import HistorySampler

            look = HistorySampler(*map(Path, files)).record_sample
        try:
            look()
        except (OSError, ValueError, LookupError):
            continue  # The disk may be full: the history has a gap.
    os.execv(console[0], console)  # noqa: S606 - no shell is wanted
