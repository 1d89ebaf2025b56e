"""Runs a script of etcdctl commands against a cluster, and collects their output."""

import json
import os
import re
import shlex
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import IO, Any

from tests.conformance.clusters import NODES, Cluster, ClusterFailed, wait_for
from tests.conformance.etcdctl.masks import Names, mask, parse_member_list
from tests.conformance.etcdctl.script import Step
from tests.conformance.etcdctl.tap import Tap

COMMAND_SECONDS_MAX = 20.0
CONDITION_SECONDS_MAX = 20.0


@dataclass(frozen=True)
class CommandOutput:
    """The output of one command, both masked and raw."""

    command: str
    exit_code: int
    stdout: str
    stderr: str
    raw_stdout: str
    raw_stderr: str

    @property
    def comparable(self) -> tuple[int, str, str]:
        """The fields that must be equal for both clusters."""
        return self.exit_code, self.stdout, self.stderr


@dataclass
class Job:
    """A command that runs in the background."""

    step: Step
    command: str
    process: subprocess.Popen[str]
    stdin: IO[str] | None
    stdout: IO[str]
    stderr: IO[str]
    tap: Tap

    def output(self) -> str:
        """Returns the job's stdout so far."""
        return read_all(self.stdout)

    def close(self) -> None:
        """Kills the job if it is still running, and releases its resources."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait(COMMAND_SECONDS_MAX)
        for file in (self.stdin, self.stdout, self.stderr):
            if file is not None:
                file.close()
        self.tap.close()


def read_all(file: IO[str]) -> str:
    """Reads a whole file without changing the offset shared with its writer."""
    return os.pread(file.fileno(), os.fstat(file.fileno()).st_size, 0).decode()


def member_status(address: str) -> dict[str, Any]:
    """Returns a member's status from its JSON gateway, which is much faster than starting etcdctl."""
    connection = HTTPConnection(address, timeout=COMMAND_SECONDS_MAX)
    try:
        connection.request("POST", "/v3/maintenance/status", b"{}")
        response = connection.getresponse()
        if response.status != HTTPStatus.OK:
            raise HTTPException(f"{address} returned status {response.status}")
        return dict(json.load(response))
    finally:
        connection.close()


class ScriptRunner:
    """Runs the steps of one script, in order, against one cluster."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._jobs: dict[str, Job] = {}
        self._captured: dict[str, str] = {}
        self._ids: dict[int, str] = {}
        self._addresses = {
            **{address: f"client {node}" for node, address in zip(NODES, cluster.client_addresses, strict=True)},
            **{address: f"peer {node}" for node, address in zip(NODES, cluster.peer_addresses, strict=True)},
        }

    def run(self, steps: list[Step]) -> dict[str, CommandOutput]:
        """Runs the steps and returns the output of the compared ones, by step name."""
        seen: dict[str, CommandOutput] = {}
        try:
            self._learn_members()
            for step in steps:
                self._wait_for_convergence()
                if step.start:
                    self._start(step)
                elif step.wait:
                    self._wait(step)
                elif step.shows:
                    self._await_output(self._jobs[step.shows], step.until, step.name)
                elif step.finish:
                    seen[step.name] = self._finish(step)
                else:
                    seen[step.name] = self._run(step)
        finally:
            for job in self._jobs.values():
                job.close()
        return seen

    def _argv(self, command: str, endpoints: list[str]) -> list[str]:
        arguments = [self._substitute_captures(word) for word in shlex.split(command)]
        return ["etcdctl", "--endpoints", ",".join(endpoints), *arguments]

    def _substitute_captures(self, word: str) -> str:
        for name, value in self._captured.items():
            word = word.replace("{" + name + "}", value)
        return word

    @staticmethod
    def _environment() -> dict[str, str]:
        kept = {key: value for key, value in os.environ.items() if not key.startswith("ETCD")}
        return {**kept, "ETCDCTL_API": "3", "LC_ALL": "C.UTF-8"}

    def _call(self, command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._argv(command, self._cluster.client_addresses),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=COMMAND_SECONDS_MAX,
            check=False,
            env=self._environment(),
        )

    def _learn_members(self) -> None:
        """Waits until all members are listed, and assigns names to the cluster ID and the member IDs."""

        def lists_all_members() -> bool:
            done = self._call("member list -w json")
            if done.returncode != 0:
                return False
            cluster, ids = parse_member_list(done.stdout)
            self._ids[cluster] = "cluster"
            self._ids.update({number: f"member {name}" for name, number in ids.items()})
            return set(ids) == set(NODES)

        wait_for(f"{self._cluster.name} lists its three members", lists_all_members, CONDITION_SECONDS_MAX)

    def _wait_for_convergence(self) -> None:
        """Waits until all members have applied the whole log, so that any of them gives the same response."""

        def has_converged() -> bool:
            try:
                rows = [member_status(address) for address in self._cluster.client_addresses]
            except (OSError, HTTPException):
                return False
            return len({row.get(index) for row in rows for index in ("raftIndex", "raftAppliedIndex")}) == 1

        wait_for(f"{self._cluster.name}'s members have applied the same", has_converged, CONDITION_SECONDS_MAX)

    def _run(self, step: Step) -> CommandOutput:
        stdin = step.stdin_repeat.text() if step.stdin_repeat else self._substitute_captures(step.stdin)
        done = self._call(step.run, stdin)
        return self._masked_output(step, step.run, done.returncode, done.stdout, done.stderr)

    def _wait(self, step: Step) -> None:
        pattern = re.compile(step.until)
        wait_for(
            f"{self._cluster.name}: {step.name}: {step.wait!r} prints {step.until!r}",
            lambda: bool(pattern.search(self._call(step.wait).stdout)),
            CONDITION_SECONDS_MAX,
        )

    def _start(self, step: Step) -> None:
        # A job connects to one member through the relay. Results must not depend on which one.
        node = len(self._jobs) % len(NODES)
        tap = Tap(self._cluster.client_addresses[node])
        self._addresses[tap.address] = f"client {NODES[node]}"
        out = tempfile.TemporaryFile("w+")  # noqa: SIM115 - lives as long as the job
        err = tempfile.TemporaryFile("w+")  # noqa: SIM115
        process = subprocess.Popen(
            self._argv(step.start, [tap.address]),
            stdin=subprocess.PIPE,
            stdout=out,
            stderr=err,
            text=True,
            env=self._environment(),
        )
        job = Job(step, step.start, process, process.stdin, out, err, tap)
        self._jobs[step.job] = job
        if step.stdin and process.stdin is not None:
            process.stdin.write(self._substitute_captures(step.stdin))
            process.stdin.flush()
        if step.watches:
            wait_for(
                f"{self._cluster.name}: {step.name}: {step.watches} watches are confirmed",
                lambda: tap.messages >= step.watches or process.poll() is not None,
                CONDITION_SECONDS_MAX,
            )
        if step.until:
            self._await_output(job, step.until, step.name)
        self._capture(step, job.output())

    def _await_output(self, job: Job, until: str, name: str) -> None:
        pattern = re.compile(until)
        try:
            wait_for(
                f"{self._cluster.name}: {name}: {job.command!r} prints {until!r}",
                lambda: bool(pattern.search(job.output())) or job.process.poll() is not None,
                CONDITION_SECONDS_MAX,
            )
        except ClusterFailed as error:
            raise ClusterFailed(f"{error}; it printed {job.output()!r} and {read_all(job.stderr)!r}") from error

    def _finish(self, step: Step) -> CommandOutput:
        job = self._jobs.pop(step.finish)
        try:
            if step.until:
                self._await_output(job, step.until, step.name)
            if step.signal != "NONE":
                job.process.send_signal(signal.Signals[f"SIG{step.signal}"])
            exit_code = job.process.wait(COMMAND_SECONDS_MAX)
            return self._masked_output(step, job.command, exit_code, read_all(job.stdout), read_all(job.stderr))
        finally:
            job.close()

    def _capture(self, step: Step, output: str) -> None:
        for name, pattern in step.capture.items():
            found = re.search(pattern, output)
            if found is not None:
                groups = found.groupdict()
                number = int(groups["hex"], 16) if "hex" in groups else int(groups["decimal"])
                self._captured[name] = f"{number:x}"
                self._ids[number] = name

    def _masked_output(self, step: Step, command: str, exit_code: int, stdout: str, stderr: str) -> CommandOutput:
        self._capture(step, stdout)
        names = Names(self._ids, self._addresses)
        return CommandOutput(
            command,
            exit_code,
            mask(stdout, names, step.mask, step.order),
            mask(stderr, names, step.mask, step.order),
            stdout,
            stderr,
        )


def differences(expected: dict[str, CommandOutput], actual: dict[str, CommandOutput]) -> dict[str, str]:
    """Compares two runs of a script. Returns a description of each step that differs."""
    found = {}
    for name in [*expected, *(name for name in actual if name not in expected)]:
        left = expected.get(name)
        right = actual.get(name)
        if left is None or right is None:
            found[name] = f"{name}: seen on one side only"
        elif left.comparable != right.comparable:
            found[name] = describe(name, left, right)
    return found


def describe(name: str, expected: CommandOutput, actual: CommandOutput) -> str:
    """Describes the differences between two outputs of one step."""
    lines = [f"{name}: etcdctl {expected.command}"]
    for what in ("exit_code", "stdout", "stderr"):
        left = getattr(expected, what)
        right = getattr(actual, what)
        if left != right:
            lines += [f"  {what} of the oracle:", f"    {left!r}", f"  {what} seen:", f"    {right!r}"]
    return "\n".join(lines)


@contextmanager
def closing(cluster: Cluster) -> Iterator[Cluster]:
    """Closes the cluster on exit."""
    try:
        yield cluster
    finally:
        cluster.close()
