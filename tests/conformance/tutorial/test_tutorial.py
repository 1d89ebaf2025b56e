"""Runs the commands of the README, docs/first-project.md and docs/first-hour.md in one checkout, in that order."""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conformance.clients import PYTHON, ROOT, clients_skip_reason
from tests.conformance.clusters import ORRERY, START_SECONDS_MAX, orrery_skip_reason
from tests.unit.free_ports import free_block

INSTALLATION = ("make ", "source ", "pip install ")
"""Prefixes of the commands that are skipped, because the packages are already installed."""
PRELUDE = """
curl() { command curl --fail --silent --show-error "$@" && echo; }
redis-cli() { command redis-cli --no-raw "$@"; }
"""
"""Makes HTTP errors fail the command, and makes the clients format their output as they do on a terminal."""
PYTEST = """\
#!/bin/sh
exec {python} -c 'import sys, pytest; sys.path.append(sys.argv.pop(1)); sys.exit(pytest.main())' {packages} "$@"
"""
"""Runs pytest with the third-party clients on its path, in place of `pip install -r requirements.txt`."""
EXPECTED_FAILURE = re.compile(r"  # fails\b")
"""Matches the comment with which a page marks a command whose exit status is not 0."""
VARYING = re.compile(r"\b(?:kv|broker|objects|cache)-\d|[\d.]+ ?s\b|\d{3,}|\d+(?= parts)|first-hour/")
"""Matches the parts of the documented output that differ between runs."""

pytestmark = pytest.mark.timeout(600)


class Shell:
    """Runs commands one at a time, and preserves the working directory and exported variables between them."""

    def __init__(self, folder: Path, programs: Path) -> None:
        self._state = folder / "environment"
        foreign = ("ORRERY_", "AWS_", "ETCDCTL_", "REDIS_")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(foreign)} | {
            "PATH": os.pathsep.join([str(programs), str(ORRERY.parent), str(PYTHON.parent), os.environ["PATH"]]),
            "PWD": str(folder),
            "ORRERY_PORT_RANGE": "10000-11999",  # For temporary clusters. No other conformance test uses them.
            "AWS_EC2_METADATA_DISABLED": "true",
            "ETCDCTL_COMMAND_TIMEOUT": "60s",
            "ETCDCTL_DIAL_TIMEOUT": "60s",
        }

    def run(self, command: str) -> str:
        """Runs a command, checks its exit status, and returns its stdout and stderr."""
        fails = EXPECTED_FAILURE.search(command) is not None
        if fails and command.startswith("etcdctl"):
            command = f"ETCDCTL_COMMAND_TIMEOUT=1s {command}"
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


def install_pytest(folder: Path) -> Path:
    """Creates the folder with a `pytest` command that can run the shop's tests, and returns the folder."""
    (packages,) = PYTHON.parents[1].glob("lib/*/site-packages")
    folder.mkdir()
    program = folder / "pytest"
    program.write_text(PYTEST.format(python=shlex.quote(sys.executable), packages=shlex.quote(str(packages))))
    program.chmod(0o755)
    return folder


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    if missing := [tool for tool in ("curl", "etcdctl", "redis-cli") if shutil.which(tool) is None]:
        pytest.skip(f"{', '.join(missing)} not found: apt-get install curl etcd-client redis-tools")
    checkout = tmp_path / "my checkout"
    (checkout / ".git").mkdir(parents=True)
    shutil.copytree(ROOT / "examples/shop", checkout / "examples/shop")
    shell = Shell(checkout, programs=install_pytest(tmp_path / "bin"))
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


def follow_steps(shell: Shell, text: str) -> str:
    """Runs each indented block, and returns the output. A block has commands, an empty line, and their output."""
    outputs = []
    for step in code_blocks(text):
        commands, _, documented = step.partition("\n\n")
        selected = [command for command in commands.splitlines() if not command.startswith(INSTALLATION)]
        output = "".join(shell.run(command) for command in selected)
        assert_shows(output, documented)
        outputs.append(output)
    return "".join(outputs)


def read_page(path: str, replacements: dict[str, str]) -> str:
    page = (ROOT / path).read_text()
    for old, new in replacements.items():
        assert old in page
        page = page.replace(old, new)
    return page


def follow_readme(shell: Shell) -> None:
    """Runs the README's commands except those for a project, and leaves the cluster running, as many readers do."""
    replacements = {"    make up ": f"    orrery up --detach --port-base {free_block()} ", "    orrery down\n": ""}
    sections = read_page("README.md", replacements).split("\n## ")
    runnable = [section for section in sections if not section.startswith("Find bugs in your project")]
    output = follow_steps(shell, "\n".join(runnable))
    assert "hello" in output.splitlines()
    assert "FAILED  stage 1" in output


def follow_first_project(shell: Shell) -> None:
    replacements = {"    orrery explore ": "    orrery explore --jobs 1 "}  # The port range is too small for more.
    page = read_page("docs/first-project.md", replacements)
    before, addition, after = re.split(r"```toml\n(.*?)```", page, flags=re.DOTALL)
    follow_steps(shell, before)
    project = Path(shell.environment["PWD"], "orrery.toml")
    # The cluster must not take the machine's standard ports from other programs.
    edited = project.read_text().replace('ports = "standard"', 'ports = "auto"')
    project.write_text(f"{edited}\n{addition}")
    output = follow_steps(shell, after)
    assert "PytestDeprecationWarning" not in output
    (finding,) = re.findall(r"```text\n(.*?)```", read_page("README.md", {}), re.DOTALL)
    assert_shows(output, finding)


def follow_first_hour(shell: Shell) -> None:
    replacements = {"--port-base 27000": f"--port-base {free_block()}", "--duration 15": "--duration 5"}
    output = follow_steps(shell, read_page("docs/first-hour.md", replacements))
    first_leader, second_leader = re.findall(r"(kv-\d) is the leader of kv", output)
    assert first_leader != second_leader


def test_the_readme_and_then_the_tutorials_work_in_one_checkout(shell: Shell) -> None:
    follow_readme(shell)
    follow_first_project(shell)
    follow_first_hour(shell)
    nodes = json.loads(shell.run("orrery status --json"))
    assert {node["state"] for node in nodes} == {"running"}, "a tutorial has changed the README's cluster"
