"""`orrery requests`: prints the requests that clients have sent to any node, in time order."""

import argparse
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from itertools import chain

from cluster.pipeline.log_entry import RECORD_S_MAX
from cluster.pipeline.request_pattern import RequestPattern
from orrery.requests.cluster_log import ClusterLog, local_nodes, remote_nodes
from orrery.requests.follower import Follower
from orrery.requests.formatting import format_node_count
from orrery.requests.node_log import Lease, NodeLog
from orrery.requests.printer import EntryPrinter, warn_if_overwritten
from orrery.requests.saved_log import read_saved_log
from plugin.arguments import add_data_dir
from plugin.errors import OperatorError
from plugin.local.nodes import require_running_cluster
from plugin.local.state import ClusterDirectory
from runtime.durations import parse_duration
from runtime.terminal import print_error

DEFAULT_LINES = 100
DEFAULT_GROUPS = 20
THREADS_MAX = 64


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
    mode.add_argument(
        "--summary", action="store_true", help="group the requests by statement or key pattern, and mark N+1 loops"
    )
    command.add_argument("--no-polling", action="store_true", help="with --summary, exclude polls and heartbeats")
    command.add_argument("--file", help="with --summary, read a file of `orrery run --requests` instead of a cluster")
    command.add_argument("--errors", action="store_true", help="print only the requests that had an error or a fault")
    command.add_argument(
        "--messages", action="store_true", help="also record error messages, which can quote values from a request"
    )
    command.add_argument(
        "--trace", action="store_true", help="also record a span for each request, and print the trace IDs"
    )
    command.add_argument(
        "--lines",
        metavar="N",
        type=int,
        help=f"earlier requests to print (default: {DEFAULT_LINES}, with --follow 0), or groups with --summary"
        f" (default: {DEFAULT_GROUPS})",
    )
    command.add_argument("--json", dest="as_json", action="store_true", help="print one JSON object per line")
    command.add_argument("--admin", metavar="HOST:PORT,...", help="the admin ports of another cluster's nodes")
    add_data_dir(command, "the cluster's directory")


def run(
    filters: list[str],
    follow: bool,
    record: str | None,
    summary: bool,
    no_polling: bool,
    file: str | None,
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
        patterns = [RequestPattern.parse(text) for text in filters] or [RequestPattern()]
        record_s = None if record is None else _parse_record_s(record)
    except ValueError as error:
        raise OperatorError(str(error), code=2) from error
    if lines is not None and lines < 0:
        raise OperatorError("--lines must not be negative", code=2)
    if not summary and (no_polling or file is not None):
        raise OperatorError(f"{'--no-polling' if no_polling else '--file'} needs --summary", code=2)
    groups_max = DEFAULT_GROUPS if lines is None else lines
    details = ",".join(name for name, is_wanted in (("messages", messages), ("traces", trace)) if is_wanted)
    printer = EntryPrinter(patterns, only_errors=errors, as_json=as_json, shows_traces=trace)
    if file is not None:
        printer.print_summary(read_saved_log(file), groups_max, excludes_polling=no_polling)
        return 0
    with ThreadPoolExecutor(THREADS_MAX) as pool:
        if not admin:
            directory = ClusterDirectory(data_dir)
            require_running_cluster(directory, directory.require_state())
        cluster = ClusterLog(lambda: remote_nodes(admin) if admin else local_nodes(data_dir), patterns, pool)
        cluster.open()
        printer.node_width = max(len(name) for name in cluster.nodes)
        if follow:
            printer.suggests_messages = not messages
            return Follower(cluster, printer, details).run(lines or 0)
        if record_s is None:
            entries = cluster.on_selected_nodes(NodeLog.read)
            if summary:
                printer.print_summary(chain.from_iterable(entries.values()), groups_max, excludes_polling=no_polling)
                warn_if_overwritten(entries, cluster.nodes)
            else:
                printer.print_last(DEFAULT_LINES if lines is None else lines, entries, cluster.nodes)
            _warn_if_off(cluster, entries)
        else:
            lease = Lease("record", record_s, details)
            count = len(cluster.on_selected_nodes(lambda node: node.renew(lease)))
            state = f"records for {record}" if record_s else "has stopped recording in the background"
            print(f"The request log {state} on {format_node_count(count)}.")
    return 0


def _parse_record_s(text: str) -> float:
    try:
        seconds = 0.0 if text == "0" else parse_duration(text) / 1e9
    except ValueError:
        seconds = -1.0
    if not 0 <= seconds <= RECORD_S_MAX:
        raise ValueError(f"--record takes a duration up to 24h, such as 30s or 10m, not {text!r}")
    return seconds


def _warn_if_off(cluster: ClusterLog, names: Collection[str]) -> None:
    idle = [name for name in names if not cluster.nodes[name].was_recording]
    if idle:
        where = "" if len(idle) == len(names) else f" on {', '.join(idle)}"
        print_error(
            f"the request log is off{where}; run `orrery requests --follow` or `orrery requests --record 10m`,"
            " and then send the requests"
        )
