"""The `orrery broker queue` commands."""

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict

from cluster.clients.queue import Queues
from cluster.clients.queue.calls import call_with_retries
from cluster.pb.orrery.broker.v1.broker_pb2 import AcknowledgeRequest, ListQueuesRequest, Receipt, ReceiveRequest
from plugin.errors import OperatorError
from runtime.terminal import escape_unprintable, format_elapsed, print_rows

BATCH_MESSAGES = 100
FOLLOW_WAIT_MS = 20_000


def _print_result(as_json: bool, text: str, **fields: object) -> None:
    print(json.dumps(fields) if as_json else text)


async def create(
    queues: Queues,
    *,
    as_json: bool,
    name: str,
    lease: float | None,
    deliveries: int | None,
    ttl: float | None,
    max: int | None,  # noqa: A002  # the option's name
    dead_letter_queue: str | None = None,
    drop_expired: bool = False,
    group_batches: bool = False,
) -> None:
    """Creates a queue."""
    await queues.queue(name).create(
        lease_s=lease,
        deliveries_max=deliveries,
        ttl_s=ttl,
        messages_max=max,
        dead_letter_queue=dead_letter_queue,
        drop_expired=drop_expired,
        group_batches=group_batches,
    )
    if name.endswith(".fifo"):
        print("warning: this is a standard queue; create a FIFO queue with SQS or the project file", file=sys.stderr)
    _print_result(as_json, f"Created queue {name}.", name=name)


async def show_all(queues: Queues, *, as_json: bool) -> None:
    """Prints one row per queue."""
    columns = ("name", "ready", "leased", "delayed", "behind", "dead", "oldest_ms")
    response = await call_with_retries(queues.stub.List, ListQueuesRequest())
    rows = []
    for queue in response.queues:
        row: dict[str, object] = {column: getattr(queue, column) for column in columns}
        if not as_json:
            row["oldest_ms"] = format_elapsed(queue.oldest_ms / 1000) if queue.ready else None
        rows.append(row)
    heads = ("QUEUE", "READY", "LEASED", "DELAYED", "BEHIND GROUP", "DEAD", "OLDEST")
    print_rows(rows, as_json=as_json, heads=heads)


async def send(
    queues: Queues,
    *,
    as_json: bool,
    name: str,
    bodies: Sequence[str],
    group: str,
    priority: int,
    delay: float,
    deduplicate: bool = False,
) -> None:
    """Sends `bodies` as messages to queue `name`. If `bodies` is empty, sends each line of standard input."""
    ids: list[int] = []
    lines = [body.encode() for body in bodies] or [line.rstrip(b"\n") for line in sys.stdin.buffer]
    for start in range(0, len(lines), BATCH_MESSAGES):
        batch = lines[start : start + BATCH_MESSAGES]
        ids += await queues.queue(name).send(
            *batch, group=group, priority=priority, delay_s=delay, once=True, deduplicate=deduplicate
        )
    _print_result(as_json, f"{len(ids)} sent.", ids=ids)


async def receive(queues: Queues, *, as_json: bool, name: str, count: int | None, follow: bool) -> None:
    """Receives messages from a queue, prints them, and then acknowledges them."""
    remaining = count
    while remaining is None or remaining > 0:
        batch_size = BATCH_MESSAGES if remaining is None else min(remaining, BATCH_MESSAGES)
        request = ReceiveRequest(queue=name, count=batch_size, wait_ms=FOLLOW_WAIT_MS if follow else 0)
        response = await call_with_retries(queues.stub.Receive, request, wait_s=FOLLOW_WAIT_MS / 1000)
        messages = response.messages
        if not messages:
            if not follow:
                return
            continue
        for message in messages:
            headers = {header.name: header.value for header in message.headers}
            _print_message(message.id, message.body, headers, message.deliveries, as_json=as_json)
        sys.stdout.flush()
        receipts = [Receipt(id=message.id, lease=message.lease, queue_id=message.queue_id) for message in messages]
        await call_with_retries(queues.stub.Acknowledge, AcknowledgeRequest(queue=name, receipts=receipts))
        if remaining is not None:
            remaining -= len(messages)


async def peek(queues: Queues, *, as_json: bool, name: str, count: int) -> None:
    """Prints ready messages, which remain available to consumers."""
    for message in await queues.queue(name).peek(_require_uint32("--count", count)):
        _print_message(message.id, message.body, message.headers, message.deliveries, as_json=as_json)


async def dead(queues: Queues, *, as_json: bool, name: str) -> None:
    """Prints the dead-lettered messages of a queue."""
    async for letter in queues.queue(name).dead_letters():
        _print_message(letter.id, letter.body, letter.headers, letter.deliveries, letter.reason, as_json=as_json)


def _print_message(
    number: int, body: bytes, headers: Mapping[str, bytes], deliveries: int, reason: str = "", *, as_json: bool
) -> None:
    text = body.decode(errors="replace")
    if as_json:
        decoded = {name: value.decode(errors="replace") for name, value in headers.items()}
        fields = {"id": number, "body": text, "headers": decoded, "deliveries": deliveries}
        if reason:
            fields["reason"] = reason
        print(json.dumps(fields))
    elif reason:
        print(f"{number}\t{escape_unprintable(reason)}\t{escape_unprintable(text)}")
    else:
        print(text)


async def redrive(queues: Queues, *, as_json: bool, name: str, ids: Sequence[int]) -> None:
    """Moves dead letters back to their queue."""
    count = await queues.queue(name).redrive(*ids)
    _print_result(as_json, f"Returned {count} to the queue.", count=count)


async def move(queues: Queues, *, as_json: bool, name: str, to: str, rate: int) -> None:
    """Starts a move task."""
    await queues.queue(name).start_move(to, rate=_require_uint32("--rate", rate))
    _print_result(as_json, f"Started moving the messages of queue {name}.", name=name)


async def moves(queues: Queues, *, as_json: bool, name: str) -> None:
    """Prints one row per move task, newest first."""
    rows = [asdict(task) for task in await queues.queue(name).move_tasks()]
    print_rows(rows, as_json=as_json, heads=("DESTINATION", "STATUS", "TOTAL", "MOVED", "FAILURE"))


async def cancel_move(queues: Queues, *, as_json: bool, name: str) -> None:
    """Cancels the running move task."""
    await queues.queue(name).cancel_move()
    _print_result(as_json, f"Cancelled the move task of queue {name}.", name=name)


async def tag(queues: Queues, *, as_json: bool, name: str, tags: Sequence[str], remove: Sequence[str]) -> None:
    """Sets and removes tags, and then prints all tags of the queue."""
    new_tags = {}
    for text in tags:
        key, equals, value = text.partition("=")
        if not equals:
            raise OperatorError(f"the tag {text!r} has no value; use NAME=VALUE", code=2)
        new_tags[key] = value
    queue = queues.queue(name)
    if tags or remove:
        await queue.tag(new_tags, remove=remove)
    current_tags = await queue.tags()
    rows: list[dict[str, object]] = [{"name": key, "value": value} for key, value in sorted(current_tags.items())]
    print_rows(rows, as_json=as_json, heads=("NAME", "VALUE"))


def _require_uint32(option: str, value: int) -> int:
    if not 0 <= value < 1 << 32:
        raise OperatorError(f"{option} must be from 0 to {(1 << 32) - 1}", code=2)
    return value


async def purge(queues: Queues, *, as_json: bool, name: str, dead: bool) -> None:
    """Deletes the messages of queue `name`, or its dead letters if `dead`, and prints how many were deleted."""
    count = await queues.queue(name).purge(dead=dead)
    _print_result(as_json, f"{count} deleted.", count=count)


async def delete(queues: Queues, *, as_json: bool, name: str) -> None:
    """Deletes a queue."""
    await queues.queue(name).delete()
    _print_result(as_json, f"Deleted queue {name}.", deleted=name)
