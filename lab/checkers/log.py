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
    success_summary = (
        f"{answered} operations in {len(partitions)} partitions: nothing lost, duplicated, reordered or aborted"
    )
    return verdict_from_anomalies("log", anomalies, answered, success_summary, limits)


def _group_by_partition(history: History) -> dict[str, PartitionHistory]:
    partitions: dict[str, PartitionHistory] = {}
    positioned: dict[str, set[str]] = {}
    """The partitions in which each process has a position."""
    for operation in history.operations:
        process = canonical_json(operation.process)
        if operation.f == "assign":
            if operation.key is None:
                positioned.pop(process, None)
            else:
                positioned.get(process, set()).discard(canonical_json(operation.key))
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
                positions = positioned.setdefault(process, set())
                drained = kind == "drain"
                messages = _parse_messages(operation, value)
                continues = key in positions and not drained
                partition.polled.append(PollResult(operation, messages, continues, drained))
                if messages and not drained:
                    positions.add(key)
            elif operation.outcome == "info":
                # An indeterminate poll may have advanced the position, so the process may resume from any offset.
                positioned.get(process, set()).discard(key)
    return partitions


def _parse_steps(operation: Operation) -> list[tuple[str, str, Json]]:
    """Returns (kind, partition, value) steps. The value is [input, output] for a send, otherwise the output."""
    if operation.f in ("send", "poll", "drain"):
        value: Json = [operation.input, operation.output] if operation.f == "send" else operation.output
        return [(operation.f, canonical_json(operation.key), value)]
    if operation.f != "txn":
        raise ModelMismatch(operation, "a log supports only send, poll, drain, assign and txn")
    requested = operation.input
    reported = operation.output if operation.outcome == "ok" else operation.input
    if not isinstance(requested, list) or not isinstance(reported, list) or len(requested) != len(reported):
        raise ModelMismatch(operation, "the invocation and completion of a txn must be lists of equal length")
    steps: list[tuple[str, str, Json]] = []
    for request, response in zip(requested, reported, strict=True):
        if not isinstance(request, list) or not isinstance(response, list) or len(request) != 3 or len(response) != 3:
            raise ModelMismatch(operation, 'expected ["send", partition, message] or ["poll", partition, list]')
        kind, key, value = request
        response_kind, response_key, response_value = response
        if kind not in ("send", "poll") or (response_kind, response_key) != (kind, key):
            raise ModelMismatch(operation, "a txn may only send and poll, and its completion must match its invocation")
        output = response_value if operation.outcome == "ok" else None
        step_value: Json = [value, output] if kind == "send" else output
        steps.append((str(kind), canonical_json(key), step_value))
    return steps


def _parse_send(operation: Operation, value: Json) -> SentMessage:
    assert isinstance(value, list)
    requested, reported = value
    message = canonical_json(requested)
    if operation.outcome != "ok" or reported is None:
        return SentMessage(operation, message, None)
    offset, echoed = _parse_offset_and_message(operation, reported)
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
    by_offset: dict[int, tuple[str, Operation]] = {}
    by_message: dict[str, tuple[int, Operation]] = {}
    observations = [
        (sent.offset, sent.message, sent.operation) for sent in partition.sent.values() if sent.offset is not None
    ]
    observations += [
        (offset, message, polled.operation) for polled in partition.polled for offset, message in polled.messages
    ]
    for offset, message, operation in observations:
        other, witness = by_offset.setdefault(offset, (message, operation))
        if other != message:
            text = f"offset {offset} holds {message} ({operation.line_range}) and {other} ({witness.line_range})"
            partition.report_anomaly("inconsistent-offset", text, operation, witness)
        other_offset, witness = by_message.setdefault(message, (offset, operation))
        if other_offset != offset:
            text = (
                f"{message} is at offset {offset} ({operation.line_range}) and at {other_offset} ({witness.line_range})"
            )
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
    positions: dict[str, tuple[int, Operation]] = {}  # The highest offset and the last poll of each process.
    seen: dict[str, set[tuple[int, str]]] = defaultdict(set)
    for polled in partition.polled:
        operation = polled.operation
        process = canonical_json(operation.process)
        position = -1
        previous_poll = operation
        if not polled.continues:
            seen[process].clear()
        elif process in positions:
            position, previous_poll = positions[process]
        for offset, message in polled.messages:
            if offset <= position:
                name = "redelivered" if (offset, message) in seen[process] else "reordered"
                verb = "again, " if name == "redelivered" else ""
                text = (
                    f"process {operation.process} read {message} at {offset} {verb}after {position} "
                    f"({operation.line_range})"
                )
                partition.report_anomaly(name, text, operation, previous_poll)
            seen[process].add((offset, message))
            position = max(position, offset)
            previous_poll = operation
        if polled.messages and not polled.drained:
            positions[process] = (position, operation)


def _check_order_of_sends(partition: PartitionHistory) -> None:
    """Checks that a message acknowledged before another was sent has the lower offset."""
    messages = [sent for sent in _messages_with_offsets(partition) if sent.operation.outcome != "fail"]
    for sent, highest in pair_with_highest_preceding(messages, _known_offset):
        if _known_offset(sent) < _known_offset(highest) and sent.operation is not highest.operation:
            text = (
                f"{sent.message} is at offset {sent.offset}, before {highest.message} at {highest.offset}, whose "
                f"{_send_text(highest)} was acknowledged before {sent.message} was sent ({sent.operation.line_range})"
            )
            partition.report_anomaly("reordered", text, sent.operation, highest.operation)


def _known_offset(sent: SentMessage) -> int:
    assert sent.offset is not None
    return sent.offset


def _messages_with_offsets(partition: PartitionHistory) -> list[SentMessage]:
    """Returns the messages whose offset is known from their acknowledgement or from a read."""
    read_offsets = {message: offset for polled in partition.polled for offset, message in polled.messages}
    messages = []
    for sent in partition.sent.values():
        if sent.offset is not None:
            messages.append(sent)
        elif sent.message in read_offsets:
            messages.append(SentMessage(sent.operation, sent.message, read_offsets[sent.message]))
    return messages


def _check_no_lost_messages(partition: PartitionHistory) -> None:
    """Checks that each acknowledged message appears in every poll past its offset and every later full read."""
    read = {message for polled in partition.polled for _, message in polled.messages}
    acknowledged = [sent for sent in partition.sent.values() if sent.operation.outcome == "ok"]
    by_offset = sorted((sent.offset, sent.message) for sent in acknowledged if sent.offset is not None)
    offsets = [offset for offset, _ in by_offset]
    reported: set[str] = set()
    positions: dict[str, int] = {}
    for polled in partition.polled:
        operation = polled.operation
        process = canonical_json(operation.process)
        seen = {message for _, message in polled.messages}
        if polled.drained:
            for sent in acknowledged:
                if sent.operation.precedes(operation) and sent.message not in seen and sent.message not in reported:
                    reported.add(sent.message)
                    text = (
                        f"the acknowledged {sent.message} ({_send_text(sent)}) is missing from a drain "
                        f"({operation.line_range})"
                    )
                    partition.report_anomaly("lost", text, operation, sent.operation)
        if not polled.messages:
            continue
        polled_offsets = [offset for offset, _ in polled.messages]
        highest_offset = max(polled_offsets)
        # The poll covers the offsets after `position`, up to and including `highest_offset`.
        position = positions.get(process, -1) if polled.continues else min(polled_offsets) - 1
        for index in range(bisect_right(offsets, position), bisect_right(offsets, highest_offset)):
            offset, message = by_offset[index]
            if message not in seen and message not in reported:
                reported.add(message)
                name = "skipped" if message in read else "lost"
                stretch = f"from offset {position + 1} to {highest_offset} ({operation.line_range})"
                text = f"process {operation.process} read {stretch} without {message} at {offset}"
                partition.report_anomaly(name, text, operation, partition.sent[message].operation)
        if not polled.drained:
            positions[process] = highest_offset


def _send_text(sent: SentMessage) -> str:
    return f"send in {sent.operation.line_range}"


def _operation_label(operation: Operation) -> str:
    has_output = operation.outcome == "ok" and operation.output is not None
    value = operation.output if has_output else operation.input
    key = "" if operation.key is None else operation.key
    return f"{operation.f} {key} {canonical_json(value)}"
