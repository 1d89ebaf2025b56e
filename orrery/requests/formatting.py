"""The text form of request log entries."""

import shlex
import sys
from datetime import datetime

from cluster.pipeline.log_entry import LogEntry
from orrery.requests.summary import Group, Summary, Trace
from runtime.terminal import colourize, escape_unprintable, format_table

TRACES_SHOWN_MAX = 10

_TOTALS = ("COUNT", "TOTAL", "SLOWEST")
_COLOURS = {"ok": "green", "received": "dim", "cancelled": "dim", "denied": "red", "failed": "red"}


def format_entry(entry: LogEntry, node_width: int, *, shows_traces: bool = False) -> str:
    """Returns an entry as one line: time, node, outcome, duration, operation, resources, user, cause and fault."""
    clock = datetime.fromtimestamp(displayed_time(entry)).astimezone().strftime("%H:%M:%S.%f")[:-3]
    outcome = colourize(f"{entry.outcome:<9}", _COLOURS.get(entry.outcome, "yellow"), sys.stdout)
    words = [f"{entry.protocol}:{entry.operation}", *map(_quote, entry.resources)]
    if entry.has_more_resources:
        words.append("…")
    parts = [" ".join(words), f"user {entry.user}" if entry.user else "", _cause(entry)]
    if entry.warning:
        parts.append(f"warning: {entry.warning}")
    if entry.fault:
        parts.append(f"injected {entry.fault}")
    if shows_traces and entry.trace_id:
        parts.append(f"trace {entry.trace_id}")
    request = escape_unprintable("  ".join(filter(None, parts)))
    return f"{clock}  {entry.node:<{node_width}}  {outcome} {_format_duration(entry.duration_s):>8}  {request}"


def displayed_time(entry: LogEntry) -> float:
    """Returns the Unix time by which an entry is ordered: that of its arrival, or of a stream's end."""
    return entry.time + entry.duration_s if entry.ends_stream else entry.time


def format_node_count(count: int) -> str:
    """Returns a number of nodes with its noun."""
    return "1 node" if count == 1 else f"{count} nodes"


def format_summary(summary: Summary, groups_max: int) -> str:
    """Returns the tables of the groups and the traces. It shows the first `groups_max` groups, and each N+1 loop."""
    rows = []
    shown = [group for rank, group in enumerate(summary.groups) if rank < groups_max or group.n_plus_one]
    for group in shown:
        loop = group.n_plus_one
        if loop is None:
            rows.append([*_format_totals(group), "polling" if group.is_polling else "", group.request])
        else:
            rows.append([*_format_totals(group), "N+1", group.request])
            rows.append(["", "", "", "", f"  {loop.repetitions} times after {loop.source}"])
    sections = [format_table((*_TOTALS, "NOTE", "REQUEST"), rows, sys.stdout)] if rows else []
    totals = [f"Requests: {summary.count}.", _format_shown("Groups", len(shown), len(summary.groups))]

    if summary.traces:
        rows = []
        for trace in summary.traces[:TRACES_SHOWN_MAX]:
            repeated = f"{trace.most_repeated_count} times {trace.most_repeated}"
            rows.append([*_format_totals(trace), trace.trace_id, repeated])
        sections.append(format_table((*_TOTALS, "TRACE", "MOST REPEATED"), rows, sys.stdout))
        totals.append(_format_shown("Traces", len(rows), len(summary.traces)))
    if summary.excluded_polls:
        totals.append(f"Excluded polls: {summary.excluded_polls}.")
    return "\n\n".join([*sections, " ".join(totals)])


def _format_totals(row: Group | Trace) -> list[str]:
    return [f"{row.count:>5}", f"{_format_duration(row.total_s):>8}", f"{_format_duration(row.slowest_s):>8}"]


def _format_shown(name: str, shown_count: int, count: int) -> str:
    return f"{name}: {count}." if shown_count == count else f"{name}: {shown_count} shown of {count}."


def _cause(entry: LogEntry) -> str:
    code = entry.code or (f"status {entry.status}" if entry.status >= 400 else "")
    return ": ".join(dict.fromkeys(filter(None, (code, entry.denial, entry.message))))


def _quote(name: str) -> str:
    return shlex.quote(name) if any(letter.isspace() or letter in "'\"" for letter in name) else name


def _format_duration(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms" if seconds < 1 else f"{seconds:.1f} s"
