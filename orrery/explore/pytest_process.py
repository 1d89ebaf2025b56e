"""Drives one pytest process through the plugin."""

import os
import shlex
import signal
import time
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from operator import attrgetter
from pathlib import Path
from typing import Protocol

import msgspec

from cluster.deployment.catalog import protocols_with
from cluster.pipeline.faults.rule import Rule
from orrery.explore.channel import Message, PluginConnection, PluginListener
from orrery.explore.command_output import failure_of_command, failure_of_hang
from orrery.explore.command_process import CommandProcess, describe_exit
from orrery.explore.job_cluster import JobCluster
from orrery.explore.observation import Caller, CallRecord, ErrorText, Failure, Observation
from orrery.explore.pytest_plugin.connection import STACKS_SIGNAL, read_clock
from orrery.explore.targets import Collection

POLL_S = 0.1
STACKS_S_MAX = 2.0
THREAD_ERRORS_MAX = 200
LATE_MESSAGES_MAX = 2000
"""The number of waiting messages that are read after a time limit. It exceeds what the socket's buffer holds."""
EXIT_S_MAX = 5.0
"""Seconds for which pytest may run its plugins' cleanup, before it is killed."""
CLOCK_DIFFERENCE_S_MAX = 3600
"""The largest plausible age of an origin at the end of a test. A larger one means that the test fakes the clock."""

_ADVICE = "fix that, or give `orrery explore` only the pytest command"


class Sender(msgspec.Struct, array_like=True):
    """The plugin's `Sender`."""

    is_own: bool
    is_direct: bool
    function: str = ""
    location: str = ""
    outer_function: str = ""


class Origin(msgspec.Struct, array_like=True):
    """The plugin's `Origin`."""

    port: int
    time: float
    sender: Sender


class _Trace(msgspec.Struct):
    """The records of a baseline in the event `body-end`. Their times are values of `read_clock`."""

    origins: list[Origin] = []
    calls: list[CallRecord] | None = []
    """None if another trace function has prevented their recording."""
    sends: list[tuple[int, float]] = []
    has_sleep: bool = False


# Builds the type information now: msgspec can crash if two threads do so at once.
msgspec.json.Decoder(tuple[Origin, _Trace, Failure])


class CallObserver(Protocol):
    """Directs the plugin's experiment with one of a test's calls."""

    def instruction(self) -> Message: ...

    def respond(self, message: Message) -> Message: ...


class PytestProcess:
    """A pytest process whose plugin has connected. It takes ownership of the process and the connection."""

    def __init__(
        self, process: CommandProcess, connection: PluginConnection, cluster: JobCluster, on_wait: Callable[[], None]
    ) -> None:
        """`on_wait` is called periodically during each wait, and may raise an exception to end it."""
        self._process = process
        self._connection = connection
        self._cluster = cluster
        self._on_wait = on_wait
        self._stacks = Path(cluster.data_dir, "stacks")
        self._fork_origins = Path(cluster.data_dir, "fork-origins")
        """The file to which the forks of a test append their origins."""
        self._root_dir = ""
        self._test_pid = 0
        """The process in which a test is running, or 0."""
        self._may_signal = False
        """Whether `_test_pid` is known to be a descendant of the command, so that it is safe to signal."""
        self._forks = False
        """Whether the current tests run in a fork of pytest."""
        self._deadline_s = 0.0
        self._last_idle_s = 0.0
        """The last time at which the plugin was certainly not waiting for a response."""
        self._late_messages = 0
        """The number of messages that were received after the deadline."""
        self._lasting_processes: set[tuple[int, str]] = set()
        """The command's processes after the collection, which outlast the runs."""
        self._experiment: CallObserver | None = None
        self._origins: list[Origin] = []
        """The origins that the current test has reported one by one. A test that hangs sends no `body-end`."""
        self.tests: frozenset[str] = frozenset()
        self.can_fork = False
        self.is_usable = True
        """False after a hang or a crash."""

    def collect(self, limit_s: float) -> Collection | None:
        """Waits until pytest has collected its tests. Returns None if it exits or hangs before that."""
        self._set_time_limit(limit_s)
        with suppress(EOFError, TimeoutError):
            self._receive()
            data_dir = self._cluster.environment["ORRERY_DATA_DIR"]
            stacks = str(self._stacks)
            self._respond(mode="explore", data_dir=data_dir, temporary_dir=f"{data_dir}/pytest", stacks_path=stacks)
            collection = msgspec.convert(self._receive(), Collection)
            self._root_dir = collection.root_dir
            self.can_fork = collection.can_fork
            self.tests = frozenset(name for name, _ in collection.tests)
            self._lasting_processes = self._process.list_processes()
            return collection
        return None

    def final_output(self) -> str:
        """Lets pytest exit without running a test, and returns its output."""
        self._connection.close()
        self._process.wait(EXIT_S_MAX)
        return self._process.take_output()

    def start_tests(
        self, tests: Sequence[str], *, forks: bool, records_origins: bool, is_whole_suite: bool = False
    ) -> None:
        """Starts tests, for each of which `observe` must be called. Without `forks`, pytest then exits.

        Unless `is_whole_suite` is set, pytest's exit code is a failure.
        """
        self._forks = forks
        self._process.take_output()
        self._connection.send(tests=tests, forks=forks, records_origins=records_origins, is_whole_suite=is_whole_suite)

    def observe(self, rule: str, limit_s: float, experiment: CallObserver | None = None) -> Observation:
        """Follows the next test, with a rule for its body unless `rule` is empty."""
        self._experiment = experiment
        self._origins = []
        run = Observation()
        start_s = time.monotonic()
        is_recording = False
        self._set_time_limit(limit_s)
        try:
            while True:
                message = self._receive()
                if message["event"] in ("test-end", "exited"):
                    break
                is_recording = self._handle(message, run, rule, is_recording=is_recording)
                if message["event"] == "body-start":
                    run.setup_s = time.monotonic() - start_s
            if message["event"] == "exited":
                self._test_pid = 0
                self._fail(run, f"the test's process {describe_exit(message['code'])}")
            elif self._forks:
                self._set_time_limit(EXIT_S_MAX)
                self._receive()  # The fork's `exited` event.
            self._test_pid = 0
        except TimeoutError:
            self.is_usable = False
            if run.failure is None:
                if stacks := self._read_stacks():
                    stacks = self._receive_tasks(run) + stacks
                run.failure = failure_of_hang(limit_s, stacks, self._root_dir)
                run.status = "hang"
        except EOFError:
            self.is_usable = False
            code = self._process.wait(POLL_S)
            self._fail(run, "pytest has stopped" if code is None else f"pytest {describe_exit(code)}")
        if is_recording:
            self._end_body(run, _Trace(self._origins))
        run.duration_s = time.monotonic() - start_s
        if self._forks and self.is_usable:  # A daemon of the test would disturb the next runs.
            self._process.end_processes_except(self._lasting_processes)
        return run

    def wait_for_command(self, listener: PluginListener, limit_s: float) -> str:
        """Waits for the command's steps after the last test. Returns the reason that they are a problem, if any."""
        deadline_s = time.monotonic() + limit_s
        is_late = False
        while not is_late:
            self._on_wait()
            is_late = time.monotonic() > deadline_s
            code = self._process.wait(POLL_S)
            if later := listener.accept(0):
                with closing(later):
                    problem = _describe_later_pytest(later)
                    self._process.kill()  # Otherwise the command could continue with its next step.
                    return problem
            if code is not None:
                return f"the command {describe_exit(code)} after its tests had passed; {_ADVICE}" if code else ""
        return f"the command was still running {limit_s:.0f} s after its last test; {_ADVICE}"

    def close(self, *, waits: bool = False) -> None:
        """Ends pytest and its descendants. With `waits`, an idle process may first exit by itself."""
        if self._test_pid and self._forks and self._may_signal:
            with suppress(OSError):
                os.killpg(self._test_pid, signal.SIGKILL)
        self._connection.close()
        if waits and self.is_usable and not self._test_pid:
            self._process.wait(EXIT_S_MAX)
        self._process.close()

    def _handle(self, message: Message, run: Observation, rule: str, *, is_recording: bool) -> bool:
        """Applies one of a test's events. Returns whether the body is running."""
        match message["event"]:
            case "test-start":
                self._test_pid = message["pid"]
                # In another PID namespace, the number can be that of an unrelated process here.
                self._may_signal = self._process.has_descendant(self._test_pid)
            case "describe":
                self._respond(description=self._cluster.describe(message["environment"]))
            case "controller":
                self._respond(result=self._cluster.request(message["operation"], message["arguments"]))
            case "read-log":
                if is_recording:
                    self._cluster.read_log()
                self._respond(ok=True)
            case "time-limit":
                run.limits_duration = True
            case "body-start":
                self._cluster.start_recording(rule)
                instruction = self._experiment.instruction() if self._experiment else None
                sender = Rule.parse(rule).sender if rule else ""
                self._fork_origins.unlink(missing_ok=True)
                self._respond(experiment=instruction, sender=sender, fork_origins_path=str(self._fork_origins))
                return True
            case "origin":
                self._origins.append(msgspec.convert(message["origin"], Origin))
            case "sender":
                if is_recording:
                    self._cluster.add_rule_for_port(message["port"])
                self._respond(ok=True)
            case "body-end":
                self._end_body(run, msgspec.convert(message, _Trace))
                self._respond(ok=True)
                return False
            case "thread-error" | "tasks":
                errors = run.application_thread_errors if message.get("is_of_application") else run.thread_errors
                for error in msgspec.convert(message["errors"], list[ErrorText]):
                    if len(errors) < THREAD_ERRORS_MAX and error not in errors:
                        errors.append(error)
            case "failure" if run.failure is None:
                run.failure = msgspec.convert(message["failure"], Failure)
                run.status = "failed"
            case "skip" if run.failure is None:
                run.status = "skipped"
            case "experiment" if self._experiment is not None:
                self._respond(**self._experiment.respond(message))
        return is_recording

    def _end_body(self, run: Observation, trace: _Trace) -> None:
        origins = sorted([*trace.origins, *self._read_fork_origins()], key=attrgetter("time"))
        run.ended = time.time()
        offset_s = run.ended - read_clock()
        for origin in origins:
            origin.time += offset_s
        run.requests, run.hits = self._cluster.stop_recording()
        run.has_lost_requests = self._cluster.has_lost_requests
        has_real_clock = all(abs(run.ended - origin.time) < CLOCK_DIFFERENCE_S_MAX for origin in origins)
        if has_real_clock:
            attribute_requests(run, origins)
        run.has_sleep = trace.has_sleep
        run.has_unknown_calls = trace.calls is None
        run.calls = trace.calls or []
        for call in run.calls:
            call.start_s += offset_s
            call.end_s += offset_s
        for port, sent_s in trace.sends:
            run.send_times.setdefault(port, []).append(sent_s + offset_s)

    def _read_fork_origins(self) -> list[Origin]:
        """Returns the origins without their functions, because a rule that names one cannot take effect in a fork."""
        origins = []
        with suppress(OSError, msgspec.DecodeError):  # The test has no fork, or one is still writing the last line.
            for line in self._fork_origins.read_bytes().splitlines():
                origin = msgspec.json.decode(line, type=Origin)
                origin.sender = Sender(is_own=origin.sender.is_own, is_direct=False)
                origins.append(origin)
        return origins

    def _fail(self, run: Observation, message: str) -> None:
        if run.failure is None:
            run.output = self._process.take_output()
            run.failure = failure_of_command(run.output, message)
            run.status = "failed"
            run.failure.message = message

    def _set_time_limit(self, limit_s: float) -> None:
        self._last_idle_s = time.monotonic()
        self._deadline_s = self._last_idle_s + limit_s
        self._late_messages = 0

    def _respond(self, **fields: object) -> None:
        """Sends a response. The time for which the plugin may have waited for it does not count toward the limit."""
        self._connection.send(**fields)
        remaining_s = self._deadline_s - self._last_idle_s
        self._set_time_limit(remaining_s)

    def _receive(self) -> Message:
        """Returns the next message. Raises TimeoutError, or EOFError if pytest has exited.

        A message that is already waiting is returned even after the time limit, because this process may have stalled.
        """
        while self._late_messages < LATE_MESSAGES_MAX:  # A test can send messages forever.
            self._on_wait()
            self._cluster.poll()
            now_s = time.monotonic()
            is_late = now_s > self._deadline_s
            has_exited = self._process.wait(0) is not None  # A fork of the test may keep the socket open.
            message = self._connection.receive(0 if is_late else POLL_S)
            if message is not None:
                if is_late:
                    self._late_messages += 1
                return message
            if has_exited:
                raise EOFError
            if is_late:
                break
            self._last_idle_s = now_s
        raise TimeoutError

    def _receive_tasks(self, run: Observation) -> str:
        """Records the errors of a hanging test's asyncio tasks, and returns their stacks.

        The plugin sends them after `_read_stacks`, unless its main thread is blocked in native code.
        """
        self._set_time_limit(STACKS_S_MAX)
        with suppress(EOFError, TimeoutError):
            message = self._receive()
            while message["event"] != "tasks":
                message = self._receive()
            self._handle(message, run, "", is_recording=False)
            return str(message["stacks"])
        return ""

    def _read_stacks(self) -> str:
        """Returns the stacks of the test's threads."""
        text = ""
        deadline_s = time.monotonic() + STACKS_S_MAX
        with suppress(OSError):
            self._stacks.write_bytes(b"")
            if not self._test_pid or not self._may_signal:
                return ""
            os.kill(self._test_pid, STACKS_SIGNAL)
            while time.monotonic() < deadline_s:
                time.sleep(POLL_S)
                previous = text
                text = self._stacks.read_text(errors="replace")
                if text and text == previous:  # The dump is complete when it stops growing.
                    break
        return text


def _describe_later_pytest(connection: PluginConnection) -> str:
    hello: Message = {}
    with suppress(EOFError):
        hello = connection.receive(EXIT_S_MAX) or {}
    words = shlex.join(["orrery", "explore", "--", "pytest", *hello.get("arguments", ["ARGUMENTS"])])
    directory = hello.get("working_dir")
    place = "" if directory in (None, str(Path.cwd())) else f" in {directory}"
    return (
        "the command starts pytest more than once, and only the first process was explored; "
        f"explore the next one with `{words}`{place}, and any others in the same way"
    )


def attribute_requests(run: Observation, origins: Sequence[Origin]) -> None:
    """Sets a run's own requests, direct requests and callers, by the last sender on each connection."""
    changes = defaultdict[str, list[Origin]](list)
    for origin in origins:
        changes[str(origin.port)].append(origin)
    own = set()
    direct = set()
    for position, entry in enumerate(run.requests):
        _, _, client_port = entry.connection.rpartition(":")
        port_changes = changes[client_port]
        earlier_count = bisect_right(port_changes, entry.time, key=attrgetter("time"))
        if earlier_count == 0:
            continue
        sender = port_changes[earlier_count - 1].sender
        if sender.is_own:
            own.add(position)
        if sender.is_direct and (sender.is_own or entry.protocol in protocols_with("sdk-only")):
            direct.add(position)
        if sender.function:
            run.callers[position] = Caller(sender.function, sender.location, sender.outer_function)
    run.own_requests = frozenset(own)
    run.direct_requests = frozenset(direct)
