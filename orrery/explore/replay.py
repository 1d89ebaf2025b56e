"""The rules of `orrery run --fault`. They apply to the whole command, or under pytest to the body of each test."""

import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress

from cluster.pipeline.faults.messages import NewRule, RuleStatus
from orrery.explore.channel import PluginConnection, PluginListener
from orrery.explore.result_caches import cache_variables
from orrery.explore.runners.node import replay_variables
from orrery.faults.client import FaultClient
from orrery.faults.misses import describe_miss
from orrery.requests.cluster_log import local_nodes
from plugin.errors import OperatorError
from runtime.terminal import print_error

POLL_S = 0.05
INTERRUPT_S_MAX = 10.0
"""Seconds for pytest to exit after Ctrl-C. A worker in the test may handle SIGINT, and leave the test hanging."""


class Replay:
    """Adds and removes the rules while a command runs."""

    def __init__(self, data_dir: str, rules: Sequence[str], test: str) -> None:
        """Adds the rules. With a pytest `test`, they are only validated until it starts. Raises OperatorError."""
        self._data_dir = data_dir
        self._rules = rules
        self._test = test
        self._texts: dict[str, str] = {}
        """The text of each rule that is in effect, by its ID."""
        self._final_statuses = defaultdict[str, list[RuleStatus]](list)
        """The status of each rule after each test, by the rule's text."""
        self._is_over = threading.Event()
        self._thread: threading.Thread | None = None
        self._kill_at_s = math.inf
        """The time at which the command is killed, if the current pytest process is still running."""
        self._add_rules()
        test_file, _, _ = test.partition("::")
        if test_file.endswith(".py"):  # A step before pytest, such as a migration, must get no faults.
            self._remove_rules()
        self._listener = PluginListener(data_dir)

    def environment(self, environment: Mapping[str, str]) -> dict[str, str]:
        return {
            **environment,
            **cache_variables(environment),
            **replay_variables(environment, self._test),
            **self._listener.variables(environment),
        }

    def serve(self, kill_command: Callable[[], None]) -> None:
        """Starts to respond to the pytest plugin."""
        self._thread = threading.Thread(target=self._accept, args=(kill_command,), daemon=True)
        self._thread.start()

    def on_interrupt(self) -> None:
        """Limits the time for which the current pytest process may keep running. Other commands may be interactive."""
        self._kill_at_s = min(self._kill_at_s, time.monotonic() + INTERRUPT_S_MAX)

    def print_hits(self) -> None:
        """Prints how many requests got each fault. Call it after the command has exited."""
        self._stop()
        self._remove_rules()
        for rule in self._rules:
            statuses = self._final_statuses[rule]
            count = sum(status.hits for status in statuses)
            if count:
                requests = "1 request" if count == 1 else f"{count} requests"
                print_error(f"{requests} got the fault of '{rule}'")
            else:
                print_error(f"warning: {describe_miss(rule, statuses)}")

    def close(self) -> None:
        self._stop()
        self._listener.close()

    def _stop(self) -> None:
        self._is_over.set()
        if self._thread is not None:
            self._thread.join()

    def _accept(self, kill_command: Callable[[], None]) -> None:
        """Serves one pytest process at a time, because tests that overlap would share the rules."""
        while not self._is_over.is_set():
            if connection := self._listener.accept(POLL_S):
                with closing(connection), suppress(EOFError):
                    self._respond(connection, kill_command)

    def _respond(self, connection: PluginConnection, kill_command: Callable[[], None]) -> None:
        self._kill_at_s = math.inf
        has_debugger = False
        while not self._is_over.is_set():
            if time.monotonic() > self._kill_at_s and not has_debugger:
                self._kill_at_s = math.inf
                print_error(f"killing the command, because pytest is still running {INTERRUPT_S_MAX:g} s after Ctrl-C")
                kill_command()
            if (message := connection.receive(POLL_S)) is None:
                continue
            if message["event"] == "time-limit":
                continue
            if message["event"] == "debugger":
                has_debugger = True
                continue
            try:
                self._remove_rules()
                if message["event"] == "body-start":
                    self._add_rules()
            except OperatorError as error:
                print_error(f"warning: this test runs without its faults: {error}")
            connection.send(mode="replay", test=self._test)

    def _add_rules(self) -> None:
        client = FaultClient(local_nodes(self._data_dir))
        for rule in self._rules:
            added = client.add(NewRule(rule))
            self._texts[added.rules[0].id] = rule

    def _remove_rules(self) -> None:
        texts = self._texts
        if not texts:
            return
        self._texts = {}
        with suppress(OperatorError):  # The command has deleted the cluster.
            removed = FaultClient(local_nodes(self._data_dir)).clear()
            for status in removed.rules:
                if status.id in texts:  # The command may have added rules of its own.
                    self._final_statuses[texts[status.id]].append(status)
