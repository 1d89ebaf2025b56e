"""Delays PostgreSQL's shutdown with a program that a session waits for, as a long checkpoint would."""

import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

from services.postgres.server.installation import find_installation
from tests.conformance.clusters import wait_for


@contextmanager
def delayed_shutdown(url, pause_s):
    """Runs a program that works every `pause_s` seconds until the block ends, and ignores a fast shutdown."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        Path(folder).chmod(0o777)  # The server may run as another user.
        marker = Path(folder, "running")
        program = f'trap "" INT TERM; touch {marker}; while [ -e {marker} ]; do sleep {pause_s}; done'
        command = [find_installation().program("psql"), "-Xc", f"COPY (SELECT) TO PROGRAM '{program}'", url]
        with subprocess.Popen(command, env={}, stderr=subprocess.DEVNULL) as client:
            try:
                wait_for("the program runs", marker.exists, 60)
                yield
            finally:
                client.kill()


def stop_slowly(cluster, url, folder):
    """Runs `orrery down` on the cluster in `folder`, with a shutdown that outlasts all fixed timeouts."""
    command = [cluster.orrery, "down", "--data-dir", folder]
    with delayed_shutdown(url, pause_s=0.2):
        down = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        notice = down.stderr.readline()
    output, _ = down.communicate()
    assert "is saving its data" in notice
    assert down.returncode == 0
    assert "killed" not in output
