"""The temporary cluster of one job, with its request log and its rule."""

import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec

from cluster.pipeline.faults.messages import NewRule
from cluster.pipeline.faults.rule import Rule
from cluster.pipeline.log_entry import RECORD_S_MAX, LogEntry
from orrery.clock.client import advance
from orrery.explore.planning import find_matches
from orrery.explore.state.aging import age_times
from orrery.explore.state.reading import State, age_data, read_state
from orrery.faults.client import FaultClient
from orrery.project.controller_process import ControllerProcess
from orrery.requests.cluster_log import local_nodes
from orrery.requests.node_log import Lease, NodeLog
from plugin.admin_client import Unreachable
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

REQUESTS_MAX = 20_000
"""The number of a run's requests that are kept, apart from the faulted one."""
READ_INTERVAL_S = 0.5
FAULTED_ENTRY_S_MAX = 1.0
"""Seconds to wait for the log entry of a request whose delay has just been ended."""
LOG_CHARACTERS_MAX = 2000
TIMEOUTS_S = 70 * 60
"""The time between a crash and its recovery. It outlasts a lock of an hour, but not an idempotency key of a day."""
SHORT_TTLS_S = 390 * 60
"""The time between a recovery and the comparison. An entry is then 6 h 30 min or 7 h 40 min old, depending on whether
the recovery has written it. No common TTL is between the two, so the entry's presence does not depend on that.
"""

_LEASE = Lease("explore", RECORD_S_MAX, "hints,messages")


class ClockUnavailable(OperatorError):
    """The clock cannot advance, because the cluster has several processes, or the test has stopped it."""


class JobCluster:
    """A cluster that one thread uses. Its methods raise OperatorError."""

    def __init__(self, project_dir: str = ".") -> None:
        self._log = tempfile.TemporaryFile()  # noqa: SIM115 - `close` closes it
        self._controller = ControllerProcess(self._log, project_dir)
        self.environment: dict[str, str] = {}
        self._is_fresh = True
        """Whether the cluster is still in its starting state, so that the first `reset` can be skipped."""
        self._nodes: list[NodeLog] = []
        """The logs that are being recorded. Empty between recordings."""
        self._entries: list[LogEntry] = []
        self.has_lost_requests = False
        """Whether a node has overwritten requests of the latest recording before they were read."""
        self._rule: Rule | None = None
        self._rule_id = ""
        """The ID under which the nodes have accepted `_rule`, or empty if no rule is in effect."""
        self._record_from_wall_s = 0.0
        """The time before which requests are ignored."""
        self._last_read_s = 0.0
        self.advance_at_hit_s = 0.0
        """The time by which `poll` advances the clock when the rule has a hit. It is 0 after that advance."""

    @property
    def data_dir(self) -> str:
        return self._controller.data_dir

    @property
    def notices(self) -> list[str]:
        return self._controller.notices

    @property
    def has_standard_ports(self) -> bool:
        return ClusterDirectory(self.data_dir).require_state().ports is not None

    def start(self, options: Mapping[str, Any]) -> None:
        try:
            # `age_data` moves the stored times instead, so that no result depends on a C compiler.
            self.environment = self._controller.start_cluster(**options, moves_server_clocks=False)
        except OperatorError as error:
            raise self._with_log(error) from error

    def wrap(self, command: Sequence[str]) -> Sequence[str]:
        """Returns the command line that runs a test's command where it reaches this cluster."""
        return command

    def reset(self) -> None:
        """Restores the starting state, unless nothing has run since the last call of `start`."""
        if not self._is_fresh:
            self.request("discard_session_data", {})
            self._log.seek(0)
            self._log.truncate()
            self.request("reset", {})
        self._is_fresh = False

    def request(self, operation: str, arguments: Mapping[str, object]) -> object:
        """Sends a request to the cluster's controller, and returns its result."""
        try:
            return self._controller.request(operation, **arguments)
        except OperatorError as error:
            raise self._with_log(error) from error

    def describe(self, environment: Mapping[str, str]) -> object:
        """Returns the description that `orrery.testing.Cluster` needs in a process with this environment."""
        return self._controller.request("describe", environment=environment)

    def watch(self, pid: int) -> None:
        """Makes the controller end a process, even if this one is killed."""
        self._controller.request("watch_command", pid=pid)

    def start_recording(self, rule: str) -> None:
        """Records the requests from now on, and adds a rule unless it is empty or names a sender."""
        self._nodes = local_nodes(self.data_dir)
        self._entries = []
        self.has_lost_requests = False
        for node in self._nodes:
            with suppress(Unreachable):  # A fixture may have killed it.
                node.skip(_LEASE)
        self._rule = Rule.parse(rule) if rule else None
        self._rule_id = ""
        if self._rule is not None and not self._rule.sender:
            self._add_rule(rule)
        self._record_from_wall_s = time.time()
        self._last_read_s = time.monotonic()

    def add_rule_for_port(self, port: int) -> None:
        """Adds the recording's rule for the connection on which its sender is about to send."""
        if self._rule is not None and not self._rule_id:
            self._add_rule(self._rule.for_port(port))

    def _add_rule(self, rule: str) -> None:
        with suppress(OperatorError):  # Without the nodes that it needs, the rule is not reached.
            added = FaultClient(self._nodes).add(NewRule(rule))
            self._rule_id = added.rules[0].id

    def poll(self) -> None:
        """Reads the logs from time to time, so that the nodes overwrite no entries."""
        if time.monotonic() - self._last_read_s > READ_INTERVAL_S:
            self.read_log()
        if self.advance_at_hit_s and self._rule_id:
            self._advance_after_hit()

    def read_log(self) -> None:
        """Reads the logs before nodes exit, and makes new nodes record."""
        for node in self._nodes:
            with suppress(Unreachable):
                for entry in node.read(_LEASE):
                    has_room = len(self._entries) < REQUESTS_MAX
                    if entry.time >= self._record_from_wall_s and (entry.fault or has_room):
                        self._entries.append(entry)
                self.has_lost_requests |= node.overwritten > 0
        self._last_read_s = time.monotonic()

    def stop_recording(self) -> tuple[list[LogEntry], int]:
        """Ends the rule and its delays. Returns the requests in the order of their arrival, and the rule's hits.

        Only the requests that got the rule's fault have `fault` set, although a test can add rules of its own.
        """
        statuses = FaultClient(self._nodes).clear().rules if self._rule_id else []
        hits = sum(status.hits for status in statuses if status.id == self._rule_id)
        self.read_log()
        deadline_s = time.monotonic() + FAULTED_ENTRY_S_MAX
        while hits and not self._find_faulted(self._entries) and time.monotonic() < deadline_s:
            time.sleep(0.01)
            self.read_log()
        entries = sorted(self._entries, key=lambda entry: entry.time)
        faulted = self._find_faulted(entries)
        if faulted or not hits:  # The log may lack the resource that the rule has matched.
            for position, entry in enumerate(entries):
                if entry.fault and position not in faulted:
                    entries[position] = msgspec.structs.replace(entry, fault="")
        self._nodes = []
        self._rule_id = ""
        return entries, hits or len(faulted)  # A test that resets the cluster also resets the rule's counts.

    def read_state(self) -> State:
        """Returns the cluster's data. Its requests get no faults, and are not recorded."""
        return read_state(self.data_dir)

    def read_lasting_state(self) -> State:
        """Returns the data that remains after short TTLs have expired. Call it once, at the end of a run."""
        self.advance_clock(SHORT_TTLS_S)
        return self.read_state()

    def advance_clock(self, seconds: float) -> None:
        """Advances the cluster's clock, and returns when what was due has happened. Raises ClockUnavailable."""
        try:
            advance(self.data_dir, seconds)
        except OperatorError as error:
            raise ClockUnavailable(f"the cluster's clock cannot advance: {error}") from error

    def let_timeouts_elapse(self) -> None:
        """Ends the leases, locks and visibility timeouts of a process that has died."""
        self.advance_clock(TIMEOUTS_S)

    def age_data(self) -> None:
        """Ends the timeouts that the application measures from the times that it has stored."""
        age_data(self.data_dir, partial(age_times, age_s=TIMEOUTS_S, now_s=time.time()))

    def interrupt(self) -> None:
        """Makes the current and all later requests to the controller fail. Any thread may call it."""
        self._controller.interrupt()

    def close(self) -> None:
        self._controller.close()
        self._log.close()

    def _advance_after_hit(self) -> None:
        with suppress(OperatorError):  # The run continues in real time.
            statuses = FaultClient(self._nodes).read().rules
            if any(status.id == self._rule_id and status.hits for status in statuses):
                self.advance_clock(self.advance_at_hit_s)
                self.advance_at_hit_s = 0.0

    def _find_faulted(self, entries: Sequence[LogEntry]) -> set[int]:
        """Returns the positions of the requests that got the rule's fault."""
        rule = self._rule
        if rule is None or not self._rule_id:
            return set()
        candidates = set()
        for position, entry in enumerate(entries):
            kind, _, _ = entry.fault.partition("=")
            if kind == rule.kind and rule.pattern.matches(entry.protocol, entry.operation, entry.resources):
                candidates.add(position)
        matches = find_matches(rule.pattern, rule.kind, entries)
        if rule.sender or not 0 < rule.nth <= len(matches):
            return candidates
        nth_position = matches[rule.nth - 1]
        if nth_position not in candidates:
            return candidates
        # The rule starts at its nth match, so earlier faults come from other rules.
        return {position for position in candidates if position >= nth_position}

    def _with_log(self, error: OperatorError) -> OperatorError:
        self._log.seek(0)
        output = self._log.read().decode(errors="replace")[-LOG_CHARACTERS_MAX:].strip()
        return OperatorError(f"{error}\n{output}".strip(), error.code)
