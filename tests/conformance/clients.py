"""Sessions of other people's clients: programs that check what they are told, and print one JSON object.

It holds the name of each check, and "ok" or what went wrong. Those in Python are run by the environment that
`make clients` makes, as modules, so that they can share what they have in common.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PYTHON = ROOT / "build" / "clients" / "bin" / "python"
BUILT = ROOT / "build" / "conformance" / os.environ.get("PYTEST_XDIST_WORKER", "gw0")
"""Where clients in other languages are made. Each worker has its own: `npm ci` begins by removing what is there."""
BUILD_S_MAX = 400.0
"""A first build in Go compiles all that it stands on; later ones take a second."""
UNREACHABLE = (
    "dial tcp",
    "go.mod requires go",
    "EAI_AGAIN",
    "ECONNREFUSED",
    "ENOTFOUND",
    "ETIMEDOUT",
    "Could not transfer",
)
"""What the tools say when they reach no registry, or are too old."""


def missing_for_clients() -> str | None:
    """Names what this checkout lacks to run them, or None."""
    if not PYTHON.exists():
        return f"no clients in {PYTHON.parent.parent.relative_to(ROOT)}: make clients"
    return None


def python_session(module: str) -> list[str]:
    """The command that runs a session written in Python."""
    return [str(PYTHON), "-m", module]


def results_of(
    session: Sequence[str], *arguments: str, within_s: float = 100.0, variables: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Runs a session, with more variables in its environment, and returns what came of each of its checks."""
    done = subprocess.run(
        [*session, *arguments],
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=within_s,
        check=False,
        env={**os.environ, **(variables or {})},
    )
    assert done.returncode == 0, done.stderr
    results: dict[str, str] = json.loads(done.stdout)
    return results


def built(*command: str, folder: Path) -> None:
    """Runs what makes a client out of published packages. Skips the test where the tool or the packages are missing."""
    tool = command[0]
    if shutil.which(tool) is None:
        pytest.skip(f"{tool} not found: the client in {folder.relative_to(ROOT)} is left out")
    done = subprocess.run(
        command,
        cwd=folder,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=BUILD_S_MAX,
        check=False,
    )
    if done.returncode != 0 and any(sign in done.stdout for sign in UNREACHABLE):
        pytest.skip(f"{tool} cannot get its packages: {done.stdout.splitlines()[-1]}")
    assert done.returncode == 0, done.stdout
