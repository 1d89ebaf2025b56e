"""`orrery requests --follow`: keeps the nodes recording, and prints their new entries."""

import os
import select
import signal
import sys
import time
from concurrent.futures import Future, wait
from contextlib import suppress

from cluster.pipeline.log_entry import LogEntry
from orrery.requests.cluster_log import ClusterLog
from orrery.requests.formatting import format_node_count
from orrery.requests.node_log import Lease, NodeLog
from orrery.requests.printer import EntryPrinter
from plugin.errors import OperatorError
from runtime.terminal import print_error

POLL_S = 0.25
HOLD_S_MAX = 3.0
"""Seconds for which an entry waits for a slow node, which can have earlier ones."""
LEASE_S = 10.0
"""Seconds after which the nodes stop recording if the command is killed."""
POLLS_PER_PROBE = 8
"""The interval at which a node without a selected protocol is asked again, because it may have been starting."""
REPEATED_SIGNAL_S_MIN = 0.5
"""Seconds after which a second signal interrupts the command. `timeout` sends two at once, which count as one."""
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)


class Follower:
    """Polls the nodes. Each node has at most one call in progress, so a slow one does not delay the others' calls."""

    def __init__(self, cluster: ClusterLog, printer: EntryPrinter, details: str = "") -> None:
        self._cluster = cluster
        self._printer = printer
        self._lease = Lease(os.urandom(8).hex(), LEASE_S, details)
        self._started_s = time.time()
        self._initial_nodes: set[str] = set()
        """The nodes that `start` has read. The logs of the others can begin with earlier entries."""
        self._reads: dict[str, Future[list[LogEntry] | None]] = {}
        """The read in progress on each node. Its result is None if the node serves no selected protocol."""
        self._submitted_s: dict[str, float] = {}
        """The time at which each node's latest read was submitted."""
        self._held: list[tuple[float, LogEntry]] = []
        """Entries with the time at which they finished, or were read if the node's clock is ahead."""
        self._poll_count = 0
        self._stop_signal = 0
        """The number of the first stop signal, or 0 if none has arrived."""
        self._signalled_s = 0.0

    def run(self, lines: int) -> int:
        """Prints entries until a signal arrives or the output is closed. Returns the exit code."""
        handlers = {number: signal.signal(number, self._on_signal) for number in _STOP_SIGNALS}
        try:
            self.start(lines)
            while not self._stop_signal and not _is_output_closed():
                time.sleep(POLL_S)
                self.poll()
        finally:
            remaining = self.stop()
            for number, handler in handlers.items():
                signal.signal(number, handler)
        self._printer.print(remaining)
        return 128 + self._stop_signal if self._stop_signal else 0

    def _on_signal(self, number: int, _: object) -> None:
        # The first signal raises no exception, which could interrupt a poll between reading and printing.
        if not self._stop_signal:
            self._stop_signal = number
            self._signalled_s = time.monotonic()
        elif time.monotonic() - self._signalled_s > REPEATED_SIGNAL_S_MIN:
            raise KeyboardInterrupt

    def start(self, lines: int) -> None:
        """Starts recording, and prints the last `lines` earlier entries."""
        if lines:
            earlier = self._cluster.on_selected_nodes(lambda node: node.read(self._lease))
        else:
            earlier = self._cluster.on_selected_nodes(lambda node: node.skip(self._lease))
        self._initial_nodes = set(earlier)
        self._printer.print_last(lines, earlier, self._cluster.nodes)
        print(f"Recording on {format_node_count(len(earlier))}. Press Ctrl-C to stop.", file=sys.stderr, flush=True)

    def poll(self) -> None:
        """Renews the leases, and prints the entries that finished before this call."""
        cluster = self._cluster
        with suppress(OperatorError, FileNotFoundError):  # The cluster's directory is being replaced.
            cluster.refresh_nodes()
        polled_s = time.time()
        self._poll_count += 1
        is_probe_due = self._poll_count % POLLS_PER_PROBE == 0
        for name, node in cluster.nodes.items():
            may_be_selected = not node.protocols or cluster.is_selected(node)
            if name not in self._reads and (may_be_selected or is_probe_due):
                self._reads[name] = cluster.pool.submit(self._read_if_selected, node)
                self._submitted_s[name] = polled_s
        wait(self._reads.values(), timeout=POLL_S)
        self._print_due_entries(polled_s)

    def _print_due_entries(self, polled_s: float) -> None:
        """Prints the entries that no node can precede with an earlier one, or that have been held for HOLD_S_MAX."""
        hold_limit_s = polled_s - HOLD_S_MAX
        polled_nodes = list(self._reads)
        for entry in self._take_finished_reads():
            finished_s = min(_finished_s(entry), time.time())
            self._held.append((finished_s, entry))
        # A finished read has all of a node's entries up to its start. Later ones wait for the next read.
        complete_until_s = [hold_limit_s if name in self._reads else self._submitted_s[name] for name in polled_nodes]
        all_complete_until_s = min(complete_until_s, default=polled_s)
        due_s = max(hold_limit_s, all_complete_until_s)
        due = [entry for finished_s, entry in self._held if finished_s < due_s]
        self._held = [(finished_s, entry) for finished_s, entry in self._held if finished_s >= due_s]
        self._printer.print(due)

    def stop(self) -> list[LogEntry]:
        """Ends the leases, and returns the entries that have not been printed."""
        wait(self._reads.values())  # A late renewal would start the recording again.
        remaining = [entry for _, entry in self._held]
        remaining += self._take_finished_reads()
        for name, entries in self._cluster.on_selected_nodes(self._read_and_end_lease).items():
            remaining += self._accept(name, entries)
        return remaining

    def _read_if_selected(self, node: NodeLog) -> list[LogEntry] | None:
        if not self._cluster.is_selected(node):
            node.open()
        return node.read(self._lease) if self._cluster.is_selected(node) else None

    def _read_and_end_lease(self, node: NodeLog) -> list[LogEntry]:
        return node.read(self._lease._replace(record_s=0))

    def _take_finished_reads(self) -> list[LogEntry]:
        finished = {name: future for name, future in self._reads.items() if future.done()}
        for name in finished:
            del self._reads[name]
        new_entries = []
        for name, entries in self._cluster.collect(finished).items():
            if entries is not None:
                new_entries += self._accept(name, entries)
        return new_entries

    def _accept(self, name: str, entries: list[LogEntry]) -> list[LogEntry]:
        """Warns of gaps before the entries of a read, and returns those that are new."""
        if (node := self._cluster.nodes.get(name)) is not None:
            if not node.was_recording:
                print_error(f"warning: {name} records from now on; its requests before now may be missing")
            if node.overwritten:
                print_error(f"warning: {name} overwrote {node.overwritten} requests before they were read")
        if name in self._initial_nodes:
            return entries
        return [entry for entry in entries if _finished_s(entry) >= self._started_s]


def _finished_s(entry: LogEntry) -> float:
    return entry.time + entry.duration_s


def _is_output_closed() -> bool:
    """Returns whether the reader of a pipe, such as `head`, has exited, without writing to it."""
    poller = select.poll()
    poller.register(sys.stdout, select.POLLERR)
    return any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0))
