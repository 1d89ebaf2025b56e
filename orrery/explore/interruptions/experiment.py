"""Runs a test up to the end of one call, which `orrery.explore.pytest_plugin.twin` makes once or twice.

The plugin sends the event `experiment` with these steps, and waits for each response:

    no-twin       the twin cannot be separated from the test's process. The test ends.
    first-call    the twin has its own connections, and is about to make the call. The rule takes effect.
    poll-hold     the response says whether the rule holds the twin's request. If so, the second call starts.
                  For an expiry, the clock advances instead, and the request proceeds.
    second-call   the first call is over, or there is none. The response says whether the second call follows.
    release       the held request may proceed.
    calls-end     both calls are over. The test ends.
"""

import re
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

import msgspec

from cluster.deployment.catalog import SERVICES, import_service_module, protocols_with, services_with_module
from cluster.pipeline.log_entry import LogEntry
from cluster.spec import CERTIFICATE_VARIABLES
from orrery.explore.channel import Message
from orrery.explore.job import Job
from orrery.explore.job_cluster import ClockUnavailable
from orrery.explore.observation import CallRecord
from orrery.explore.pytest_process import CallObserver
from orrery.explore.reruns import Baseline
from orrery.explore.state.reading import State
from orrery.faults.client import FaultClient
from orrery.requests.cluster_log import local_nodes

HOLD_S_MIN = 0.5
"""The time by which a second call may exceed twice its normal duration, before it is taken to wait for a lock."""
CALL_HANG_FACTOR = 0.2
"""The part of `--hang-after` for which a call may block. A second call often does, even without a fault."""

_PORT = re.compile(r":([0-9]{2,5})\b")


class Result(msgspec.Struct, array_like=True, frozen=True, order=True):
    """The plugin's `Result`."""

    kind: str
    value: str = ""

    @property
    def has_returned(self) -> bool:
        return self.kind.startswith("returns")

    @property
    def has_raised(self) -> bool:
        return self.kind.startswith("raises")


class Reference(NamedTuple):
    """A kind of run without faults."""

    has_twin: bool
    """Whether the call is made twice in a row, instead of once."""
    advances_clock: bool


@dataclass(slots=True)
class Record:
    """The observations of one experiment."""

    first: Result | None = None
    """The end of the twin's call."""
    second: Result | None = None
    first_requests: list[LogEntry] = field(default_factory=list)
    """The twin's requests. If it was held, they include those of the second call."""
    second_requests: list[LogEntry] = field(default_factory=list)
    is_hit: bool = False
    state: State | None = None
    """The data after the last call, or None if the experiment did not get that far."""
    first_states: list[State] = field(default_factory=list)
    """The data before and after the twin's call, if the setup asks for it."""
    added_entries: int = 0
    """The change in the number of rows, keys and messages. Only a single call without an advance records it."""
    ended: float = 0.0
    """The Unix time at which the state was read."""
    problem: str = ""
    """The reason that the experiment is impossible, as a phrase about the call."""

    @property
    def entry_count(self) -> int:
        """The number of rows, keys and messages in `state`."""
        return 0 if self.state is None else _count_entries(self.state)


@dataclass(frozen=True, slots=True, kw_only=True)
class Setup:
    """The description of one experiment."""

    has_twin: bool = True
    advances_clock: bool
    """Whether timeouts elapse before the second call, and short TTLs after it."""
    ages_data: bool = False
    """Whether the stored times move back before the second call."""
    rule: str = ""
    holds_twin: bool = False
    expires_keys: bool = False
    """Whether timeouts elapse while the twin is held. No second call follows."""
    shortens_pauses: bool = False
    reads_first_states: bool = False
    needs_second_call: Callable[[Record], bool] = lambda _: True


class Experiment(CallObserver):
    """One run of a test in a job."""

    def __init__(self, job: Job, baseline: Baseline, call: CallRecord, setup: Setup, hang_after_s: float) -> None:
        self._job = job
        self._cluster = job.cluster
        self._baseline = baseline
        self._call = call
        self._setup = setup
        self._hang_after_s = hang_after_s
        self._usual_s_max = 2 * (call.end_s - call.start_s)
        self._limit_s = self._usual_s_max + CALL_HANG_FACTOR * hang_after_s
        self._record = Record()
        self._earlier_state: State | None = None
        """The data before a race's single reference call."""

    def run(self) -> Record:
        target = self._baseline.target
        with self._job.pytest_process(target, forks=self._baseline.forks) as process:
            if process is not None:
                forks = self._baseline.forks and self._job.can_fork
                process.start_tests([target.name], forks=forks, records_origins=False)
                limit_s = self._baseline.run.duration_s + 3 * self._limit_s + self._hang_after_s
                process.observe("", limit_s, self)
        return self._record

    def instruction(self) -> Message:
        return {
            "function": self._call.function,
            "number": self._call.number,
            "has_twin": self._setup.has_twin,
            "holds_twin": self._setup.holds_twin,
            "shortens_pauses": self._setup.shortens_pauses,
            "preparation_s": self._hang_after_s,
            "hold_s": self._usual_s_max + HOLD_S_MIN,
            "limit_s": self._limit_s,
            "servers": _describe_servers(self._cluster.environment),
        }

    def respond(self, message: Message) -> Message:
        try:
            return self._take_step(message)
        except ClockUnavailable as error:
            self._record.problem = f"needs timeouts to elapse, but {error}"
            return {"continues": False}

    def _take_step(self, message: Message) -> Message:
        record = self._record
        if message.get("first"):
            record.first = msgspec.convert(message["first"], Result)
        match message["step"]:
            case "no-twin":
                record.problem = message["problem"]
            case "first-call":
                self._read_first_state()
                self._cluster.start_recording(self._setup.rule)
            case "poll-hold":
                is_held = self._is_held()
                if not is_held or not self._setup.expires_keys:
                    return {"is_held": is_held}
                self._expire_keys()
            case "release":
                self._connect().clear()
            case "second-call":
                return {"continues": self._prepare_second_call()}
            case "calls-end":
                record.second = msgspec.convert(message["second"], Result)
                self._read_outcome()
        return {"ok": True}

    def _connect(self) -> FaultClient:
        return FaultClient(local_nodes(self._cluster.data_dir))

    def _read_first_state(self) -> None:
        if self._setup.reads_first_states:
            self._record.first_states.append(self._cluster.read_state())

    def _is_held(self) -> bool:
        rules = self._connect().read().rules
        is_held = any(status.hits for status in rules if status.rule == self._setup.rule)
        self._record.is_hit |= is_held
        return is_held

    def _expire_keys(self) -> None:
        try:
            self._cluster.let_timeouts_elapse()
        finally:
            self._connect().clear()

    def _prepare_second_call(self) -> bool:
        """Returns False if the first call has already decided the trial."""
        record = self._record
        if self._setup.has_twin:
            record.first_requests, hits = self._cluster.stop_recording()
            record.is_hit |= hits > 0
        # A call that has raised may have timed out in the hold, and so have omitted a later EXPIRE.
        if self._setup.expires_keys and record.is_hit and record.first is not None and record.first.has_returned:
            record.state = self._cluster.read_state()
        if not self._setup.needs_second_call(record):
            return False
        self._read_first_state()
        if self._setup.ages_data:
            self._cluster.age_data()
        if self._setup.advances_clock:
            self._cluster.let_timeouts_elapse()
        elif not self._setup.has_twin:
            self._earlier_state = self._cluster.read_state()
        self._cluster.start_recording("")
        return True

    def _read_outcome(self) -> None:
        record = self._record
        requests, _ = self._cluster.stop_recording()
        if self._setup.holds_twin:
            record.first_requests = requests
        else:
            record.second_requests = requests
        record.ended = time.time()
        if self._setup.advances_clock:
            record.state = self._cluster.read_lasting_state()
        else:
            record.state = self._cluster.read_state()
        if self._earlier_state is not None:
            record.added_entries = record.entry_count - _count_entries(self._earlier_state)


def _count_entries(state: State) -> int:
    return sum(len(service.entries) for service in state.services.values())


def _describe_servers(environment: Mapping[str, str]) -> dict[str, Any]:
    """Returns the copier and the login of each port in the cluster's variables. A TLS session cannot be copied."""
    if CERTIFICATE_VARIABLES[0] in environment:
        return {}
    servers: dict[str, Any] = {}
    variables = [variable for spec in SERVICES.values() for variable in spec.environment]
    stateless = {variable.name for variable in variables if variable.endpoint in protocols_with("stateless")}
    for name, addresses in environment.items():
        if name in stateless or name.startswith("AWS_ENDPOINT_URL"):
            servers |= {port: {} for port in _PORT.findall(addresses)}
    for service in services_with_module("operations.session_copy"):
        copier = import_service_module(service, "operations.session_copy")
        names = [each.name for each in SERVICES[service].environment if each.endpoint and not each.takes_all]
        for name in names:
            url = urlsplit(environment.get(name, ""))
            if url.port:
                user = unquote(url.username or "")
                password = unquote(url.password or "")
                servers[str(url.port)] = {"copier": copier.__file__, "user": user, "password": password}
    return servers
