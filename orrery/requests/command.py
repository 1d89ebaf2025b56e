"""`orrery requests`: prints the requests that clients have sent to any node, in time order."""

import argparse
import os
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeVar

import msgspec

from cluster.pipeline.log_entry import RECORD_S_MAX, LogEntry
from cluster.pipeline.request_pattern import RequestPattern
from cluster.spec import CERTIFICATE_VARIABLES, TOKEN_VARIABLE
from cluster.users.tokens import read_root_token
from net.http.address import split_address
from orrery.admin_client import Unreachable
from orrery.arguments import add_data_dir
from orrery.container_credentials import KEYS_FILE
from orrery.errors import OperatorError
from orrery.layout import cluster_nodes
from orrery.requests.formatting import format_entry
from orrery.requests.node_log import Lease, NodeLog
from orrery.state import ClusterDirectory
from runtime.durations import parse_duration
from runtime.terminal import print_error
from services.deployment.topology import ClientCertificate

DEFAULT_LINES = 100
POLL_S = 0.25
FOLLOW_LEASE_S = 10.0
"""Seconds after which the nodes stop recording if the command is killed."""
THREADS_MAX = 64
_ERRORS = ("partial", "rejected", "denied", "failed")

T = TypeVar("T")


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery requests`."""
    command.epilog = "The log is off by default. It records while --follow runs, or for the duration of --record."
    command.add_argument(
        "filters",
        nargs="*",
        metavar="PROTOCOL[:OPERATION[:RESOURCE]]",
        help="glob patterns, such as s3 or 'redis:*:user:*' (default: all requests)",
    )
    mode = command.add_mutually_exclusive_group()
    mode.add_argument("-f", "--follow", action="store_true", help="record, and keep printing new requests")
    mode.add_argument("--record", metavar="DURATION", help="record in the background, such as 10m; 0 stops")
    command.add_argument("--errors", action="store_true", help="print only the requests that had an error")
    command.add_argument(
        "--messages", action="store_true", help="also record error messages, which can quote values from a request"
    )
    command.add_argument(
        "--trace", action="store_true", help="also record a span for each request, and print the trace IDs"
    )
    command.add_argument(
        "--lines", metavar="N", type=int, help=f"earlier requests to print (default: {DEFAULT_LINES}, with --follow 0)"
    )
    command.add_argument("--json", dest="as_json", action="store_true", help="print one JSON object per line")
    command.add_argument("--admin", metavar="HOST:PORT,...", help="the admin ports of another cluster's nodes")
    add_data_dir(command, "the cluster's directory")


def run(
    filters: list[str],
    follow: bool,
    record: str | None,
    errors: bool,
    messages: bool,
    trace: bool,
    lines: int | None,
    as_json: bool,
    admin: str | None,
    data_dir: str,
) -> int:
    """Runs `orrery requests`. Raises OperatorError."""
    try:
        patterns = [RequestPattern.parse(each) for each in filters] or [RequestPattern()]
        record_s = None if record is None else _parse_record_s(record)
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
    if lines is not None and lines < 0:
        raise OperatorError("--lines must not be negative", code=2)
    details = ",".join(name for name, is_wanted in (("messages", messages), ("traces", trace)) if is_wanted)
    printer = _Printer(patterns, only_errors=errors, as_json=as_json, shows_traces=trace, advises=not messages)
    with ThreadPoolExecutor(THREADS_MAX) as pool:
        cluster = _ClusterLog(lambda: _remote_nodes(admin) if admin else _local_nodes(data_dir), patterns, pool)
        cluster.open()
        printer.node_width = max(len(name) for name in cluster.nodes)
        if record_s is not None:
            count = len(cluster.on_all_nodes(lambda node: node.renew(Lease("record", record_s, details))))
            state = f"records for {record}" if record_s else "has stopped recording in the background"
            print(f"The request log {state} on {_count_nodes(count)}.")
        elif follow:
            _follow(cluster, printer, Lease(os.urandom(8).hex(), FOLLOW_LEASE_S, details), lines or 0)
        else:
            _print_recent(cluster, printer, DEFAULT_LINES if lines is None else lines, wants_messages=messages)
    return 0


def _parse_record_s(text: str) -> float:
    try:
        seconds = 0.0 if text == "0" else parse_duration(text) / 1e9
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= RECORD_S_MAX:
        raise ValueError(f"--record takes a duration up to 24h, such as 30s or 10m, not {text!r}")
    return seconds


def _count_nodes(count: int) -> str:
    return "1 node" if count == 1 else f"{count} nodes"


def _local_nodes(data_dir: str) -> list[NodeLog]:
    directory = ClusterDirectory(data_dir)
    nodes, token = cluster_nodes(directory.require_state()), read_root_token(str(directory.membership_keys))
    return [NodeLog(node.name, node.host, node.ports["admin"], node.client_certificate, token) for node in nodes]


def _remote_nodes(addresses: str) -> list[NodeLog]:
    token = read_root_token(os.environ.get(KEYS_FILE, "")) or os.environ.get(TOKEN_VARIABLE, "")
    if not token:
        raise OperatorError(
            f"--admin needs the cluster key in {KEYS_FILE}, or root's token in {TOKEN_VARIABLE}", code=2
        )
    files = [os.environ.get(name, "") for name in CERTIFICATE_VARIABLES]
    certificate = ClientCertificate(*files) if all(files) else None
    try:
        return [NodeLog(each, *split_address(each), certificate, token) for each in addresses.split(",")]
    except ValueError as error:
        raise OperatorError(f"--admin: {error}", code=2) from error


class _ClusterLog:
    """The logs of all nodes that serve a protocol of the patterns."""

    def __init__(
        self, list_nodes: Callable[[], list[NodeLog]], patterns: Sequence[RequestPattern], pool: ThreadPoolExecutor
    ) -> None:
        self._list_nodes = list_nodes
        self._patterns = patterns
        self.pool = pool
        self.nodes: dict[str, NodeLog] = {}
        self._unreachable: set[str] = set()

    def open(self) -> None:
        """Contacts the nodes, and validates the patterns against their operations. Raises OperatorError."""
        self.refresh_nodes()
        futures = {node.name: self.pool.submit(node.open) for node in self.nodes.values()}
        failures = {name: error for name, future in futures.items() if (error := future.exception()) is not None}
        if len(failures) == len(futures):
            name, error = next(iter(failures.items()))
            raise OperatorError(f"no node returns its request log ({name}: {error}); see `orrery status`")
        for name, future in futures.items():
            self.result_of(name, future)
        operations = defaultdict[str, set[str]](set)
        for node in self.nodes.values():
            for protocol, names in node.operations.items():
                operations[protocol].update(names)
        try:
            for pattern in self._patterns:
                pattern.validate(operations)
        except ValueError as error:
            raise OperatorError(str(error), code=2) from error

    def refresh_nodes(self) -> None:
        self.nodes = {node.name: self.nodes.get(node.name, node) for node in self._list_nodes()}

    def selected_nodes(self) -> list[NodeLog]:
        """Returns the nodes that can have matching requests. The others keep their fast paths."""
        return [
            node
            for node in self.nodes.values()
            if not node.operations or any(any(map(each.matches_protocol, node.operations)) for each in self._patterns)
        ]

    def on_all_nodes(self, call: Callable[[NodeLog], T]) -> list[T]:
        """Returns the results of the selected nodes that respond."""
        futures = {node.name: self.pool.submit(call, node) for node in self.selected_nodes()}
        return [result for name, future in futures.items() for result in self.result_of(name, future)]

    def result_of(self, name: str, future: Future[T]) -> list[T]:
        """Returns a list with the result of a call, or an empty list after a warning that the node is unreachable."""
        try:
            result = future.result()
        except Unreachable as error:
            if name not in self._unreachable:
                self._unreachable.add(name)
                print_error(f"warning: the requests of {name} are missing: {error}")
            return []
        self._unreachable.discard(name)
        return [result]


@dataclass(slots=True)
class _Printer:
    patterns: Sequence[RequestPattern]
    only_errors: bool
    as_json: bool
    shows_traces: bool
    advises: bool
    """Whether the next error without a message is followed by advice on how to get one."""
    node_width: int = 0

    def select(self, entries: Iterable[LogEntry]) -> list[LogEntry]:
        """Returns the matching entries in the order of their arrival."""
        selected = (
            entry
            for entry in entries
            if (not self.only_errors or entry.outcome in _ERRORS)
            and any(each.matches(entry.protocol, entry.operation, entry.resources) for each in self.patterns)
        )
        return sorted(selected, key=lambda entry: entry.time)

    def print(self, entries: Sequence[LogEntry]) -> None:
        if not entries:
            return
        if self.as_json:
            print(*(msgspec.json.encode(entry).decode() for entry in entries), sep="\n", flush=True)
            return
        lines = (format_entry(entry, self.node_width, shows_traces=self.shows_traces) for entry in entries)
        print(*lines, sep="\n", flush=True)
        if self.advises and any(each.outcome in _ERRORS and not (each.message or each.denial) for each in entries):
            self.advises = False
            print_error("to see the messages of errors, add --messages to --follow or --record")


def _last(entries: list[LogEntry], count: int) -> list[LogEntry]:
    return entries[-count:] if count else []


def _print_recent(cluster: _ClusterLog, printer: _Printer, lines: int, *, wants_messages: bool) -> None:
    entries = printer.select(entry for found in cluster.on_all_nodes(NodeLog.read) for entry in found)
    printer.advises = printer.advises or wants_messages
    printer.print(_last(entries, lines))
    nodes = [node for node in cluster.selected_nodes() if node.operations]
    if idle := [node.name for node in nodes if not node.was_recording]:
        where = "" if len(idle) == len(nodes) else f" on {', '.join(idle)}"
        print_error(
            f"the request log is off{where}; run `orrery requests --follow` or `orrery requests --record 10m`,"
            " and then send the requests"
        )


def _follow(cluster: _ClusterLog, printer: _Printer, lease: Lease, lines: int) -> None:
    try:
        earlier = cluster.on_all_nodes(lambda node: node.read(lease))
        printer.print(_last(printer.select(entry for found in earlier for entry in found), lines))
        print(f"Recording on {_count_nodes(len(earlier))}. Press Ctrl-C to stop.", file=sys.stderr, flush=True)
        _print_new_entries(cluster, printer, lease)
    finally:
        for node in cluster.selected_nodes():
            cluster.pool.submit(node.renew, lease._replace(record_s=0))


def _print_new_entries(cluster: _ClusterLog, printer: _Printer, lease: Lease) -> None:
    """Polls the nodes forever. A node that is slow to respond does not delay the others."""
    reads: dict[str, Future[list[LogEntry]]] = {}
    held: list[LogEntry] = []
    while True:
        time.sleep(POLL_S)
        with suppress(OperatorError):  # The cluster's directory is being replaced.
            cluster.refresh_nodes()
        round_s = time.time()
        for node in cluster.selected_nodes():
            if node.name not in reads:
                reads[node.name] = cluster.pool.submit(node.read, lease)
        wait(reads.values(), timeout=POLL_S)
        new: list[LogEntry] = []
        for name in [name for name, future in reads.items() if future.done()]:
            for entries in cluster.result_of(name, reads.pop(name)):
                new += entries
                if name in cluster.nodes:
                    _warn_of_gaps(cluster.nodes[name])
        # An entry that finished during this round waits for the next, which can bring an earlier one of another node.
        due = [*held, *(entry for entry in new if entry.time + entry.duration_s < round_s)]
        held = [entry for entry in new if entry.time + entry.duration_s >= round_s]
        printer.print(printer.select(due))


def _warn_of_gaps(node: NodeLog) -> None:
    if not node.was_recording:
        print_error(f"warning: {node.name} records from now on; its requests before now may be missing")
    if node.overwritten:
        print_error(f"warning: {node.name} overwrote {node.overwritten} requests before they were read")
