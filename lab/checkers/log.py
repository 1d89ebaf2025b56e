"""Checks broker partitions as append-only logs: no lost, duplicated, reordered or aborted messages.

| f | key | value of the invocation | value of the completion |
|---|---|---|---|
| `send` | partition | the message | `[offset, message]`, or null if the offset is not reported |
| `poll` | partition | null | `[[offset, message], ...]` |
| `drain` | partition | null | the same; reads from the beginning to the end |
| `assign` | partition or null | null | null; the process may resume from any offset (rebalance, seek, restart) |
| `txn` | | `[["send", partition, message], ["poll", partition, null]]` | the same, with `[offset, message]` and lists |

A loss is detected when a process reads past the message's offset or drains the partition, so a history should end with
a drain of each partition. Messages are unique within a partition. A failed `send` or `txn` is aborted and must not be
read. Offsets may have gaps, as left by transaction markers. Compacted partitions drop messages by design and cannot be
checked. Reference: Jepsen's kafka workload, and Kingsbury, "Jepsen: Redpanda 21.10.1", 2022.
"""

from bisect import bisect_right
from collections import defaultdict
from dataclasses import dataclass, field

from lab.checkers.history import History, Json, Operation, canonical_json
from lab.checkers.model_interface import ModelMismatch
from lab.checkers.verdict import (
    Anomaly,
    CheckLimits,
    Verdict,
    build_anomaly,
    pair_with_highest_preceding,
    verdict_from_anomalies,
)


@dataclass(frozen=True, slots=True)
class SentMessage:
    """A message that a producer sent."""

    operation: Operation
    message: str
    offset: int | None


@dataclass(frozen=True, slots=True)
class PollResult:
    """The messages of one poll or drain response."""

    operation: Operation
    messages: tuple[tuple[int, str], ...]
    continues: bool
    """Whether this poll must resume at the offset where the same process's previous poll ended."""
    drained: bool
    """Whether the operation read the entire partition."""


@dataclass(slots=True)
class PartitionHistory:
    """All operations on one partition, in invocation order."""

    name: str
    sent: dict[str, SentMessage] = field(default_factory=dict)
    polled: list[PollResult] = field(default_factory=list)
    anomalies: list[Anomaly] = field(default_factory=list)

    def report_anomaly(self, name: str, text: str, *operations: Operation) -> None:
        """Records an anomaly in this partition. The first of `operations` is the one that caused it."""
        self.anomalies.append(build_anomaly(_operation_label, name, f"partition {self.name}: {text}", *operations))


def check_partition_logs(history: History, limits: CheckLimits) -> Verdict:
    """Checks the history of every partition against the log model. Raises ModelMismatch."""
    partitions = _group_by_partition(history)
    anomalies: list[Anomaly] = []
    for partition in partitions.values():
        _check_offsets(partition)
        _check_reads_were_sent(partition)
        _check_order_of_polls(partition)
        _check_order_of_sends(partition)
        _check_no_lost_messages(partition)
        anomalies += partition.anomalies
    answered = sum(operation.outcome == "ok" and operation.f != "assign" for operation in history.operations)
    good = f"{answered} operations in {len(partitions)} partitions: nothing lost, duplicated, reordered or aborted"
    return verdict_from_anomalies("log", anomalies, answered, good, limits)


def _group_by_partition(history: History) -> dict[str, PartitionHistory]:
    partitions: dict[str, PartitionHistory] = {}
    reading: dict[str, set[str]] = {}
    """The partitions in which each process has a position."""
    for operation in history.operations:
        process = canonical_json(operation.process)
        if operation.f == "assign":
            if operation.key is None:
                reading.pop(process, None)
            else:
                reading.get(process, set()).discard(canonical_json(operation.key))
            continue
        for kind, key, value in _parse_steps(operation):
            partition = partitions.setdefault(key, PartitionHistory(key))
            if kind == "send":
                sent = _parse_send(operation, value)
                if sent.message in partition.sent:
                    raise ModelMismatch(
                        operation, f"sends {sent.message} to {key} a second time; messages must be unique"
                    )
                partition.sent[sent.message] = sent
            elif operation.outcome == "ok":
                positions = reading.setdefault(process, set())
                drained = kind == "drain"
                messages = _parse_messages(operation, value)
                partition.polled.append(PollResult(operation, messages, key in positions and not drained, drained))
                if messages and not drained:
                    positions.add(key)
            elif operation.outcome == "info":
                # An indeterminate poll may have advanced the position, so the process may resume from any offset.
                reading.get(process, set()).discard(key)
    return partitions


def _parse_steps(operation: Operation) -> list[tuple[str, str, Json]]:
    """Returns (kind, partition, value) steps. The value is [input, output] for a send, otherwise the output."""
    if operation.f in ("send", "poll", "drain"):
        value: Json = [operation.input, operation.output] if operation.f == "send" else operation.output
        return [(operation.f, canonical_json(operation.key), value)]
    if operation.f != "txn":
        raise ModelMismatch(operation, "a log supports only send, poll, drain, assign and txn")
    asked = operation.input
    told = operation.output if operation.outcome == "ok" else operation.input
    if not isinstance(asked, list) or not isinstance(told, list) or len(asked) != len(told):
        raise ModelMismatch(operation, "the invocation and completion of a txn must be lists of equal length")
    steps: list[tuple[str, str, Json]] = []
    for before, after in zip(asked, told, strict=True):
        if not isinstance(before, list) or not isinstance(after, list) or len(before) != 3 or len(after) != 3:
            raise ModelMismatch(operation, 'expected ["send", partition, message] or ["poll", partition, list]')
        kind, key, value = before
        if kind not in ("send", "poll") or after[:2] != before[:2]:
            raise ModelMismatch(operation, "a txn may only send and poll, and its completion must match its invocation")
        answer = after[2] if operation.outcome == "ok" else None
        steps.append((str(kind), canonical_json(key), [value, answer] if kind == "send" else answer))
    return steps


def _parse_send(operation: Operation, value: Json) -> SentMessage:
    assert isinstance(value, list)
    asked, told = value
    message = canonical_json(asked)
    if operation.outcome != "ok" or told is None:
        return SentMessage(operation, message, None)
    offset, echoed = _parse_offset_and_message(operation, told)
    if echoed != message:
        raise ModelMismatch(operation, f"sends {message}, but its completion reports {echoed}")
    return SentMessage(operation, message, offset)


def _parse_messages(operation: Operation, value: Json) -> tuple[tuple[int, str], ...]:
    if value is None:
        return ()
    if not isinstance(value, list):
        raise ModelMismatch(operation, "a poll must return a list of [offset, message]")
    return tuple(_parse_offset_and_message(operation, entry) for entry in value)


def _parse_offset_and_message(operation: Operation, entry: Json) -> tuple[int, str]:
    if not isinstance(entry, list) or len(entry) != 2 or type(entry[0]) is not int:
        raise ModelMismatch(operation, "expected [offset, message]")
    return entry[0], canonical_json(entry[1])


def _check_offsets(partition: PartitionHistory) -> None:
    """Checks that all operations agree on one message per offset and one offset per message."""
    at: dict[int, tuple[str, Operation]] = {}
    where: dict[str, tuple[int, Operation]] = {}
    told = [(sent.offset, sent.message, sent.operation) for sent in partition.sent.values() if sent.offset is not None]
    told += [(offset, message, polled.operation) for polled in partition.polled for offset, message in polled.messages]
    for offset, message, operation in told:
        other, witness = at.setdefault(offset, (message, operation))
        if other != message:
            text = f"offset {offset} holds {message} ({operation.line_range}) and {other} ({witness.line_range})"
            partition.report_anomaly("inconsistent-offset", text, operation, witness)
        place, witness = where.setdefault(message, (offset, operation))
        if place != offset:
            text = f"{message} is at offset {offset} ({operation.line_range}) and at {place} ({witness.line_range})"
            partition.report_anomaly("duplicated", text, operation, witness)


def _check_reads_were_sent(partition: PartitionHistory) -> None:
    for polled in partition.polled:
        operation = polled.operation
        for offset, message in polled.messages:
            sent = partition.sent.get(message)
            if sent is None:
                partition.report_anomaly(
                    "unwritten", f"{message} at offset {offset} ({operation.line_range}) was never sent", operation
                )
            elif sent.operation.outcome == "fail":
                text = (
                    f"{message} at offset {offset} was read ({operation.line_range}), but its "
                    f"{_send_text(sent)} was aborted"
                )
                partition.report_anomaly("aborted-read", text, operation, sent.operation)
            elif operation.precedes(sent.operation):
                text = f"{message} was read ({operation.line_range}) before its {_send_text(sent)} began"
                partition.report_anomaly("read-before-sent", text, operation, sent.operation)


def _check_order_of_polls(partition: PartitionHistory) -> None:
    """Checks that offsets increase within a response, and across responses while a process keeps its position."""
    last: dict[str, tuple[int, Operation]] = {}
    seen: dict[str, set[tuple[int, str]]] = defaultdict(set)
    for polled in partition.polled:
        operation = polled.operation
        process = canonical_json(operation.process)
        if not polled.continues:
            seen[process].clear()
        position, before = last.get(process, (-1, operation)) if polled.continues else (-1, operation)
        for offset, message in polled.messages:
            if offset <= position:
                name = "redelivered" if (offset, message) in seen[process] else "reordered"
                verb = "again, " if name == "redelivered" else ""
                text = (
                    f"process {operation.process} read {message} at {offset} {verb}after {position} "
                    f"({operation.line_range})"
                )
                partition.report_anomaly(name, text, operation, before)
            seen[process].add((offset, message))
            position = max(position, offset)
            before = operation
        if polled.messages and not polled.drained:
            last[process] = (position, operation)


def _check_order_of_sends(partition: PartitionHistory) -> None:
    """Checks that a message acknowledged before another was sent has the lower offset."""
    sent = [each for each in _messages_with_offsets(partition) if each.operation.outcome != "fail"]
    for each, highest in pair_with_highest_preceding(sent, lambda each: each.offset or 0):
        if (each.offset or 0) < (highest.offset or 0) and each.operation is not highest.operation:
            text = (
                f"{each.message} is at offset {each.offset}, before {highest.message} at {highest.offset}, whose "
                f"{_send_text(highest)} was acknowledged before {each.message} was sent ({each.operation.line_range})"
            )
            partition.report_anomaly("reordered", text, each.operation, highest.operation)


def _messages_with_offsets(partition: PartitionHistory) -> list[SentMessage]:
    """Returns the messages whose offset is known from their acknowledgement or from a read."""
    read = {message: offset for polled in partition.polled for offset, message in polled.messages}
    placed = (
        SentMessage(each.operation, each.message, each.offset if each.offset is not None else read.get(each.message))
        for each in partition.sent.values()
    )
    return [each for each in placed if each.offset is not None]


def _check_no_lost_messages(partition: PartitionHistory) -> None:
    """Checks that each acknowledged message appears in every poll past its offset and every later full read."""
    read = {message for polled in partition.polled for _, message in polled.messages}
    acknowledged = [each for each in partition.sent.values() if each.operation.outcome == "ok"]
    by_offset = sorted((each.offset, each.message) for each in acknowledged if each.offset is not None)
    offsets = [offset for offset, _ in by_offset]
    told: set[str] = set()
    last: dict[str, int] = {}
    for polled in partition.polled:
        operation = polled.operation
        process = canonical_json(operation.process)
        seen = {message for _, message in polled.messages}
        if polled.drained:
            for each in acknowledged:
                if each.operation.precedes(operation) and each.message not in seen and each.message not in told:
                    told.add(each.message)
                    text = (
                        f"the acknowledged {each.message} ({_send_text(each)}) is missing from a drain "
                        f"({operation.line_range})"
                    )
                    partition.report_anomaly("lost", text, operation, each.operation)
        if not polled.messages:
            continue
        top = max(offset for offset, _ in polled.messages)
        start = last.get(process, -1) if polled.continues else min(offset for offset, _ in polled.messages) - 1
        for place in range(bisect_right(offsets, start), bisect_right(offsets, top)):
            offset, message = by_offset[place]
            if message not in seen and message not in told:
                told.add(message)
                name = "skipped" if message in read else "lost"
                stretch = f"from offset {start + 1} to {top} ({operation.line_range})"
                text = f"process {operation.process} read {stretch} without {message} at {offset}"
                partition.report_anomaly(name, text, operation, partition.sent[message].operation)
        if not polled.drained:
            last[process] = top


def _send_text(sent: SentMessage) -> str:
    return f"send in {sent.operation.line_range}"


def _operation_label(operation: Operation) -> str:
    value = operation.output if operation.outcome == "ok" and operation.output is not None else operation.input
    return f"{operation.f} {'' if operation.key is None else operation.key} {canonical_json(value)}"
