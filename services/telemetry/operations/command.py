"""`orrery telemetry traces` and `orrery telemetry logs` search stored data, and follow new data with `-f`.

`orrery telemetry dropped` lists the data that was not stored.
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from functools import partial
from json import dumps
from typing import Any
from urllib.parse import quote, urlencode

from plugin.arguments import add_data_dir, add_subcommand_parser
from plugin.errors import OperatorError
from runtime.durations import parse_duration
from runtime.terminal import escape_unprintable, print_error, print_rows
from services.telemetry.operations import rule_commands

FOLLOW_WAIT_MS = 5000
FOLLOW_LIMIT = 1000
RETRY_INTERVAL_S = 1.0
INDENT_LEVELS_MAX = 32

Row = Mapping[str, Any]


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the command-line arguments of the telemetry command."""
    actions = command.add_subparsers(dest="action", metavar="traces|logs|dropped|rules|alerts", required=True)
    traces = add_subcommand_parser(actions, "traces", "search traces, or show one trace with its logs")
    traces.add_argument("trace_id", metavar="TRACE_ID", nargs="?", help="the trace to show")
    traces.add_argument("--operation", metavar="NAME", help="the name of a span")
    traces.add_argument("--status", choices=("unset", "ok", "error"), help="the status of a span")
    for bound in ("min", "max"):
        traces.add_argument(
            f"--{bound}-duration",
            dest=f"{bound}_duration_ns",
            metavar="DURATION",
            type=_duration_ns,
            help=f"the {bound}imum duration of a span, such as 250ms",
        )
    logs = add_subcommand_parser(actions, "logs", "search log records")
    logs.add_argument("--trace", dest="trace_id", metavar="TRACE_ID", help="the trace that the records belong to")
    severities = ("trace", "debug", "info", "warn", "error", "fatal")
    logs.add_argument("--severity", dest="min_severity", choices=severities, help="the minimum severity")
    for parser, limit in ((traces, 20), (logs, 100)):
        parser.add_argument("--service", metavar="NAME", help="the service that sent the data")
        parser.add_argument(
            "--attribute", dest="attributes", metavar="KEY=VALUE", action="append", help="an attribute (repeatable)"
        )
        parser.add_argument("--text", help="a substring, in either case")
        parser.add_argument("--since", metavar="DURATION", type=_duration_ns, help="the maximum age, such as 15m")
        parser.add_argument("-n", "--limit", type=int, help=f"the number of results (default: {limit})")
        parser.add_argument("-f", "--follow", action="store_true", help="keep printing new results until Ctrl-C")
        add_data_dir(parser)
    add_data_dir(add_subcommand_parser(actions, "dropped", "list the data that was received and not stored, by reason"))
    rule_commands.add_arguments(actions)


def _duration_ns(text: str) -> int:
    try:
        return parse_duration(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration such as 250ms or 1h30m") from None


def run(action: str, **arguments: Any) -> int:
    """Runs an `orrery telemetry` subcommand and returns the exit status. Raises OperatorError."""
    if action == "dropped":
        return _list_dropped(**arguments)
    if action in rule_commands.ACTIONS:
        return rule_commands.run(action, **arguments)
    return _run_search(action, **arguments)


def _request(data_dir: str, target: str) -> Any:
    from plugin.service_api import request_blocking

    response = request_blocking("telemetry", data_dir, f"/v1/telemetry/{target}")
    for warning in response["warnings"]:
        print_error(f"warning: {warning}")
    return response


def _list_dropped(data_dir: str, *, json: bool) -> int:
    entries = _request(data_dir, "dropped")["dropped"]
    if json:
        print(dumps([entry | {"count": int(entry["count"])} for entry in entries]))
    elif entries:
        print_rows([_dropped_row(entry) for entry in entries], as_json=False)
    else:
        print("no data has been dropped since the members started")
    return 0


def _dropped_row(entry: Row) -> dict[str, object]:
    return {
        "kind": entry["kind"],
        "reason": entry["reason"],
        "count": entry["count"],
        "last": _format_time(entry["last_time_ns"]),
        "message": escape_unprintable(entry["last_message"]),
    }


def _run_search(action: str, data_dir: str, since: int | None, *, follow: bool, json: bool, **filters: Any) -> int:
    request = partial(_request, data_dir)
    query = {name: value for name, value in filters.items() if value is not None}
    if since is not None:
        query["start_ns"] = max(0, time.time_ns() - since)
    if action == "traces" and "trace_id" in query:
        if follow or len(query) > 1:
            raise OperatorError("a trace ID cannot be combined with --follow or with search options")
        trace = request(f"traces/{quote(query['trace_id'], safe='')}")
        print(dumps(trace) if json else "\n".join(map(escape_unprintable, format_trace(trace))))
        return 0
    format_row = format_summary if action == "traces" else format_log
    try:
        for row in _search(request, action, query, follow=follow):
            print(dumps(row) if json else escape_unprintable(format_row(row)), flush=True)
    except KeyboardInterrupt:
        pass
    return 0


def _search(request: Callable[[str], Any], action: str, query: Row, *, follow: bool) -> Iterator[Row]:
    """Yields trace or log search results, oldest first. With `follow`, polls for more and retries on errors."""
    response = request(f"{action}?{urlencode(query, doseq=True)}")
    while True:
        rows = response[action]
        yield from reversed(rows) if action == "traces" else rows
        if not follow:
            return
        query = {**query, "after": response["cursor"], "wait_ms": FOLLOW_WAIT_MS, "limit": FOLLOW_LIMIT}
        has_failed = False
        while True:
            try:
                response = request(f"{action}?{urlencode(query, doseq=True)}")
                break
            except OperatorError as error:
                if not has_failed:
                    print(f"orrery: {escape_unprintable(str(error))}; retrying", file=sys.stderr, flush=True)
                has_failed = True
                time.sleep(RETRY_INTERVAL_S)


def _format_time(time_ns: str) -> str:
    moment = datetime.fromtimestamp(int(time_ns) / 1e9, UTC).astimezone()
    return moment.strftime("%Y-%m-%d %H:%M:%S.%f")[:-3]


def _format_duration(duration_ns: int | str) -> str:
    return f"{int(duration_ns) / 1e6:9.1f} ms"


def format_summary(trace: Row) -> str:
    """Formats a trace's summary as one line of search output, without escaping unprintable characters."""
    errors = f" errors={trace['error_count']}" if trace["error_count"] else ""
    return (
        f"{_format_time(trace['start_ns'])}  {trace['trace_id']} {_format_duration(trace['duration_ns'])}"
        f"  {trace['service']}: {trace['name']}  spans={trace['span_count']}{errors}"
    )


def format_log(record: Row) -> str:
    """Formats a log record as one line of text, without escaping control characters."""
    fields = [f"{key}={value}" for key, value in sorted(record["attributes"].items())]
    if record["trace_id"]:
        fields.append(f"trace={record['trace_id']}")
    head = f"{_format_time(record['time_ns'])}  {record['severity'].upper() or '-':<5}"
    return "  ".join([head, f"{record['service']}: {record['body']}", *fields])


def _find_parent_spans(spans: list[Row]) -> Iterator[int | None]:
    """Yields the position of each span's parent, or None.

    A server span that shares its ID with a client span is the child of that span. Of several spans with the ID of a
    parent, the one in the child's service is preferred, and then the server span.
    """
    # Server spans are sorted last, so that they replace other spans with the same key in the maps.
    ordered = sorted(enumerate(spans), key=lambda item: item[1]["kind"] == "server")
    by_id = {span["span_id"]: position for position, span in ordered}
    by_service = {(span["span_id"], span["service"]): position for position, span in ordered}
    clients = {span["span_id"]: position for position, span in ordered if span["kind"] == "client"}
    for span in spans:
        if span["kind"] == "server" and span["span_id"] in clients:
            yield clients[span["span_id"]]
        else:
            parent_id = span["parent_span_id"]
            in_any_service = by_id.get(parent_id)
            yield by_service.get((parent_id, span["service"]), in_any_service)


def format_trace(trace: Row) -> Iterator[str]:
    """Yields the lines of a trace, not yet escaped: the tree of spans with offsets and durations, then the logs."""
    spans = trace["spans"]
    children: dict[int | None, list[int]] = {}
    for position, parent in enumerate(_find_parent_spans(spans)):
        children.setdefault(parent, []).append(position)
    unprinted = set(range(len(spans)))
    # Spans whose parents form a cycle are not reachable from a root, so all spans follow as further roots.
    roots = [*children.get(None, []), *range(len(spans))]
    pending = [(position, 0) for position in reversed(roots)]
    while pending:
        position, depth = pending.pop()
        if position in unprinted:
            unprinted.remove(position)
            pending += [(child, depth + 1) for child in reversed(children.get(position, []))]
            span = spans[position]
            offset = _format_duration(int(span["start_ns"]) - int(spans[0]["start_ns"]))
            indent = "  " * min(depth, INDENT_LEVELS_MAX)
            name = f"{indent}{span['service']}: {span['name']}"
            error = f"  ERROR {span['status_message']}".rstrip() if span["status"] == "error" else ""
            yield f"{offset} {_format_duration(span['duration_ns'])}  {name}{error}"
    yield from map(format_log, trace["logs"])
