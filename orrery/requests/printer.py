"""Selects and prints request log entries."""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

import msgspec

from cluster.pipeline.log_entry import LogEntry
from cluster.pipeline.outcomes import ERRORS
from cluster.pipeline.request_pattern import RequestPattern
from orrery.requests.formatting import displayed_time, format_entry, format_summary
from orrery.requests.node_log import NodeLog
from orrery.requests.summary import summarize, to_executions
from runtime.terminal import print_error


@dataclass(slots=True)
class EntryPrinter:
    """Prints the entries that match the command's filters, as text or JSON."""

    patterns: Sequence[RequestPattern]
    only_errors: bool = False
    as_json: bool = False
    shows_traces: bool = False
    suggests_messages: bool = True
    """Whether the next error without a message is followed by advice on how to get one."""
    node_width: int = 0

    def print(self, entries: Iterable[LogEntry]) -> None:
        """Prints the matching entries in chronological order."""
        self._print_selected(self._select(entries))

    def print_last(self, count: int, entries: Mapping[str, list[LogEntry]], nodes: Mapping[str, NodeLog]) -> None:
        """Prints the last matching entries of the nodes' first reads. Warns if overwritten ones may be missing."""
        if not count:
            return
        selected = self._select(chain.from_iterable(entries.values()))[-count:]
        self._print_selected(selected)
        start_s = displayed_time(selected[0]) if len(selected) == count else -math.inf
        warn_if_overwritten(entries, nodes, start_s)

    def print_summary(self, entries: Iterable[LogEntry], groups_max: int, *, excludes_polling: bool) -> None:
        """Prints the summary of the matching entries. The JSON form has all groups."""
        executions = to_executions(entries, self._matches)
        summary = summarize(executions, excludes_polling=excludes_polling)
        print(_to_json(summary) if self.as_json else format_summary(summary, groups_max))

    def _select(self, entries: Iterable[LogEntry]) -> list[LogEntry]:
        return sorted(filter(self._matches, entries), key=displayed_time)

    def _print_selected(self, selected: list[LogEntry]) -> None:
        if not selected:
            return
        print(*map(self._format, selected), sep="\n", flush=True)
        lacks_message = any(
            each.outcome in ERRORS and not (each.message or each.denial or each.fault) for each in selected
        )
        if self.suggests_messages and lacks_message and not self.as_json:
            self.suggests_messages = False
            print_error("to see the messages of errors, add --messages to --follow or --record")

    def _matches(self, entry: LogEntry) -> bool:
        if self.only_errors and entry.outcome not in ERRORS and not entry.fault:
            return False
        return any(each.matches(entry.protocol, entry.operation, entry.resources) for each in self.patterns)

    def _format(self, entry: LogEntry) -> str:
        if self.as_json:
            return _to_json(entry)
        return format_entry(entry, self.node_width, shows_traces=self.shows_traces)


def warn_if_overwritten(
    entries: Mapping[str, list[LogEntry]], nodes: Mapping[str, NodeLog], start_s: float = -math.inf
) -> None:
    """Warns of each node that may have overwritten requests from `start_s` on, before its first read."""
    for name, kept in entries.items():
        overwritten = nodes[name].overwritten
        kept_from_s = min(map(displayed_time, kept), default=math.inf)
        if overwritten and start_s < kept_from_s:
            print_error(
                f"warning: the log is incomplete: {name} overwrote {overwritten} requests; "
                "`orrery requests --follow` prints them as they arrive"
            )


def _to_json(value: msgspec.Struct) -> str:
    # Unlike msgspec, this escapes the control characters outside ASCII, which terminals also interpret.
    return json.dumps(msgspec.to_builtins(value), separators=(",", ":"))
