"""Installs an extra of the package on first use, if Orrery runs in the environment that a checkout's Makefile owns."""

import fcntl
import importlib
import os
import subprocess
import sys
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]


def install_extra(name: str) -> None:
    """Installs the extra's locked versions into the checkout's `.venv`. Does nothing in any other environment.

    A failure is only printed: the caller checks for the modules afterwards.
    """
    environment = CHECKOUT / ".venv"
    stamps = environment / ".stamps"
    is_active = Path(sys.prefix).resolve() == environment.resolve() and (stamps / "base").exists()
    if not is_active or stamps.stat().st_uid != os.geteuid():
        return
    with (stamps / "base").open("rb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Parallel test workers start their clusters at the same time.
        if not (stamps / f"extra-{name}").exists() and not (stamps / "dependencies").exists():
            sys.stderr.write(f"installing the packages of {name} into {environment}, from the checkout's lock file\n")
            _make(f".venv/.stamps/extra-{name}")
    importlib.invalidate_caches()


def _make(target: str) -> None:
    # The environment's base packages are in use, so they must not be replaced now.
    command = ["make", "--silent", "--old-file=.venv/.stamps/base", target]
    variables = os.environ | {"MAKEFLAGS": ""}
    try:
        subprocess.run(
            command, cwd=CHECKOUT, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=False
        )
    except OSError as error:
        sys.stderr.write(f"cannot run make: {error.strerror}\n")
