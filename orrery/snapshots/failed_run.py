"""`orrery run --keep-on-failure`: saves a temporary cluster's data as a snapshot of the project's cluster."""

import os
import shlex
import time
from collections.abc import Sequence

from orrery.backup.repository import TIME_FORMAT, read_passphrase
from orrery.snapshots.folder import new_snapshot
from orrery.snapshots.store import snapshot_path
from orrery.testing.command import run_data_dir
from plugin.errors import OperatorError
from plugin.local.discovery import default_data_dir, locate
from plugin.local.state import ClusterDirectory
from runtime.terminal import print_error


def keep_failed_run(directory: ClusterDirectory, argv: Sequence[str]) -> None:
    """Saves the snapshot and prints how to start it. An error is only printed, so the command's exit code remains."""
    # The directory of an enclosing `orrery run` is about to be deleted too.
    lasting = ClusterDirectory(locate().data_dir if run_data_dir() else default_data_dir())
    name = f"failed-{time.strftime(TIME_FORMAT, time.gmtime())}-{os.getpid()}"
    path = snapshot_path(lasting, name)
    passphrase = read_passphrase(None)
    try:
        with new_snapshot(directory, path, passphrase):
            pass
    except (OperatorError, OSError) as error:
        print_error(f"--keep-on-failure: no snapshot was saved: {error}")
        return
    protection = "encrypted" if passphrase else "not encrypted"
    command = shlex.join(["orrery", "run", "--from", os.path.relpath(path), "--", *argv])
    print_error(
        f"saved the cluster's data and keys ({protection}). To start from them, here or from a copy of the folder:\n"
        f"  {command}"
    )
