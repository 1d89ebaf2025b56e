"""The lessons' clients run on a real kv cluster under `orrery learn serve`, and are killed during transactions."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from lab.learn.lesson import find_lessons

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

ORRERY = (sys.executable, "-P", "-m", "orrery.main")
WITH_ONE_CLIENT = """
import runpy
from lab.lessons.transactions import clients
clients.CLIENTS = 1
clients.KILL_PROBABILITY = 0.2
runpy.run_module("orrery.main", run_name="__main__")
"""
ORRERY_WITH_ONE_CLIENT = (sys.executable, "-P", "-c", WITH_ONE_CLIENT)


def write_code(directory: Path, name: str, mistake: str | None = None) -> None:
    lesson = find_lessons()[name]
    text = lesson.read("solution.py")
    if mistake is not None:
        (listed,) = [each for stage in lesson.manifest.stages for each in stage.mistakes if each.name == mistake]
        text = text.replace(listed.old, listed.new)
    (directory / f"{name}.py").write_text(text)


def serve_until(orrery: tuple[str, ...], directory: Path, *patterns: str) -> str:
    """Returns the output up to the line by which each pattern has matched."""
    output = ""
    with subprocess.Popen([*orrery, "learn", "serve"], cwd=directory, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            while not all(re.search(pattern, output) for pattern in patterns):
                line = process.stdout.readline()
                assert line, output
                output += line
        finally:
            process.terminate()
        process.stdout.read()  # The pipe ends only when every client has exited.
    assert process.returncode == 0
    return output


@pytest.mark.rotating
def test_solutions_pass_while_clients_are_killed(tmp_path: Path) -> None:
    """The solutions are correct in every interleaving, and the seeds kill a client early in round 1."""
    write_code(tmp_path, "percolator")
    write_code(tmp_path, "commit")
    output = serve_until(ORRERY, tmp_path, "percolator, round 1:", "commit, round 1:")
    assert "FAILED" not in output
    assert re.search(r"percolator, round 1: ok: [1-9]\d* clients killed, .* strictly serializable", output), output
    assert re.search(r"commit, round 1: ok: [1-9]\d* clients killed; all balances match", output), output


def test_kills_expose_mistakes_in_recovery(tmp_path: Path) -> None:
    """One client has no interleavings, so the seeds determine the history, and both lessons fail in round 1.

    A kv timeout adds a kill, and so changes the history. The test therefore accepts a later round.
    """
    write_code(tmp_path, "percolator", "never-rolls-forward")
    write_code(tmp_path, "commit", "always-aborts")
    ends = [rf"{name}(, round \d+: FAILED|: all \d+ rounds passed)" for name in ("percolator", "commit")]
    output = serve_until(ORRERY_WITH_ONE_CLIENT, tmp_path, *ends)
    assert re.search(r"percolator, round \d+: FAILED: .* anomal", output), output
    assert re.search(r"commit, round \d+: FAILED: .* but the committed transfers give", output), output
