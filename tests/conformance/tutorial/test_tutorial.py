"""Runs the commands of the README and then those of docs/first-hour.md, and checks the tutorial's output."""

import json
import os
import re
import shlex
import shutil
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.clients import PYTHON, ROOT, clients_skip_reason
from tests.conformance.clusters import ORRERY, START_SECONDS_MAX, orrery_skip_reason
from tests.unit.free_ports import free_block

INSTALLATION = ("make ", "source ")
"""Prefixes of the commands that are skipped, because Orrery is already installed."""
PRELUDE = """
curl() { command curl --fail --silent --show-error "$@" && echo; }
redis-cli() { command redis-cli --no-raw "$@"; }
"""
"""Makes HTTP errors fail the command, and makes the clients format their output as they do on a terminal."""
VARYING = re.compile(r'"(?:revision|raft_term|token|oldest_token|key)":"[^"]*"|\d+s\b|\d{2,}|passing|first-hour/')
"""Matches the parts of the documented output that differ between runs. Health may lag behind readiness."""

pytestmark = pytest.mark.timeout(600)


class Shell:
    """Runs commands one at a time, and preserves the working directory and exported variables between them."""

    def __init__(self, folder: Path) -> None:
        self._state = folder / "environment"
        foreign = ("ORRERY_", "AWS_", "ETCDCTL_", "REDIS_")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(foreign)} | {
            "PATH": os.pathsep.join([str(ORRERY.parent), str(PYTHON.parent), os.environ["PATH"]]),
            "PWD": str(folder),
            "ORRERY_PORT_RANGE": "10000-11999",  # For `orrery chaos`. No other conformance test uses these ports.
            "AWS_EC2_METADATA_DISABLED": "true",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
        }

    def run(self, command: str, *, fails: bool = False) -> str:
        """Runs a command, checks its exit status, and returns its stdout and stderr."""
        done = subprocess.run(
            [
                "bash",
                "-o",
                "pipefail",
                "-c",
                f'{PRELUDE}{command}\nstatus=$?; env -0 > "$0"; exit $status',
                self._state,
            ],
            cwd=self.environment["PWD"],
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=START_SECONDS_MAX,
            check=False,
        )
        print(f"$ {command}\n{done.stdout}")
        assert (done.returncode != 0) == fails, f"`{command}` exited with {done.returncode}"
        self.environment = dict(entry.split("=", 1) for entry in self._state.read_text().split("\0") if entry)
        return done.stdout


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    if missing := [tool for tool in ("curl", "etcdctl", "redis-cli") if shutil.which(tool) is None]:
        pytest.skip(f"{', '.join(missing)} not found: apt-get install curl etcd-client redis-tools")
    checkout = tmp_path / "my checkout"
    checkout.mkdir()
    shell = Shell(checkout)
    yield shell
    for cluster in checkout.rglob(".orrery"):
        shell.run(f"orrery down --data-dir {shlex.quote(str(cluster))}")


def code_blocks(text: str) -> list[str]:
    """Returns the indented blocks of a Markdown text."""
    return [textwrap.dedent(block).strip() for block in re.findall(r"^ {4}.*\n(?: {4}.*\n|\n)*", text, re.MULTILINE)]


def assert_shows(output: str, documented: str) -> None:
    """Asserts that the output contains the documented lines in order, ignoring column widths."""
    lines = iter(" ".join(line.split()) for line in output.splitlines())
    for line in documented.splitlines():
        if line not in ("", "..."):
            pattern = ".+".join(map(re.escape, VARYING.split(" ".join(line.split()))))
            assert any(re.fullmatch(pattern, each) for each in lines), f"the output has no line `{line}`"


def follow_readme(shell: Shell) -> None:
    readme = (ROOT / "README.md").read_text()
    assert code_blocks(readme)[0].startswith("make up")
    shell.run(f"orrery up --detach --port-base {free_block()}")
    quick_start = code_blocks(readme.partition("## Quick start")[2])[0]
    rules, nodes = code_blocks(readme.partition("## Inject faults")[2])[:2]
    skipped = (*INSTALLATION, "orrery chaos")  # The tutorial has a shorter chaos run.
    commands = [line for line in f"{quick_start}\n{rules}\n{nodes}".splitlines() if line]
    outputs = {command: shell.run(command) for command in commands if not command.startswith(skipped)}
    assert "hello" in outputs["orrery broker consume greetings"].splitlines()
    assert "redis:INCR*#1 drop-response" in outputs["orrery fault list"]


def follow_tutorial(shell: Shell) -> None:
    page = (ROOT / "docs/first-hour.md").read_text()
    for old, new in {"--port-base 27000": f"--port-base {free_block()}", "--duration 15": "--duration 5"}.items():
        assert old in page
        page = page.replace(old, new)
    steps = code_blocks(page)
    assert len(steps) == page.count("\n## ")
    for step in steps:
        commands, _, documented = step.partition("\n\n")
        output = ""
        for command in commands.splitlines():
            if command.startswith("etcdctl") and "Error:" in documented:
                output += shell.run(f"ETCDCTL_COMMAND_TIMEOUT=1s {command}", fails=True)
            elif not command.startswith(INSTALLATION):
                output += shell.run(command)
        assert_shows(output, documented)


def test_the_readme_and_then_the_tutorial_work_in_one_directory(shell: Shell) -> None:
    follow_readme(shell)
    follow_tutorial(shell)
    nodes = json.loads(shell.run("cd .. && orrery status --json"))
    assert {node["state"] for node in nodes} == {"running"}, "the tutorial has changed the README's cluster"
