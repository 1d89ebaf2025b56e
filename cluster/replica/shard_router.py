"""Sends the commands and queries of a shard to a member that has a replica of it, and serves those of other members.

A command is sent to a second member only if the first has certainly not proposed it. To keep unknown outcomes rare, a
member that has not responded recently is probed before it gets a request.

The commands for one member that arise in one iteration of the event loop share an RPC. Its response is a stream, so a
shard without a quorum does not delay the replies of the others.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial
from math import inf
from typing import Any, Literal, NamedTuple, TypeAlias

import grpc
import grpc.aio
from msgspec import Raw, Struct
from msgspec.msgpack import Decoder

from cluster.replica import interface
from cluster.replica.batching import split_batches
from cluster.replica.commands import CommandRefused, ResultT, UnknownCommand, encode
from cluster.replica.group_commit import Round
from cluster.replica.interface import CommandTooLarge, NoLeader, ReplicaError
from cluster.replica.range_state import Split
from cluster.replica.remote import MARGIN_S, RemoteUnreachable
from cluster.replica.state import PROPOSE_TIMEOUT_S
from net.rpc.factories import DEFAULT_OPTIONS
from runtime.decode_errors import DECODE_ERRORS
from runtime.tasks import TaskScope

SERVICE = "orrery.cluster.v1.Shards"
METHOD = "Call"
BATCH_METHOD = "CallBatch"
BATCH_CALLS_MAX = 256
RESPONSIVE_S = 1.0
"""The time after a response for which a member gets requests without a probe."""
PROBE_TIMEOUT_S = 1.5
CALL_TIMEOUT_S = PROPOSE_TIMEOUT_S + MARGIN_S
SUSPECT_S = 5.0
"""The time after a failure for which a member is tried last."""
RETRY_INTERVAL_S = 0.1
CALL_BYTES_MAX = DEFAULT_OPTIONS.message_bytes_max - 64
_ERRORS = {
    kind.__name__: kind
    for kind in (NoLeader, interface.Overloaded, interface.ProposalTimeout, interface.ReadTimeout, UnknownCommand)
}


class ShardCall(Struct, frozen=True, array_like=True):
    """A request for one shard."""

    group: int
    action: Literal["probe", "propose", "query", "statistics"]
    data: bytes = b""
    """The log entry of a command, or the encoded query."""
    key: bytes = b""
    """The routing key of a query for a range shard."""
    fresh: bool = True
    has_siblings: bool = False
    """Whether the sender has many concurrent writes, so that the command may wait for those of other members."""


class ShardReply(Struct, omit_defaults=True):
    """The outcome of a `ShardCall`."""

    result: Raw = Raw()
    refusal: tuple[str, str, dict[str, str]] | None = None
    """The code, the message and the details of a CommandRefused."""
    error: tuple[str, str] | None = None
    """The class name and the message of a ReplicaError."""
    splits: tuple[Split, ...] | None = None
    """The splits of a range shard that does not own the request's keys."""
    leader: int = 0
    """The shard's leader. It is 0 if the member cannot serve the shard, and the call had no effect."""
    accepts_batches: bool = False
    """True in the reply to a probe. Release 0.6 sends no batches to a member that omits it."""

    def value(self, decoder: Decoder[Any], refused: type[CommandRefused]) -> Any:
        """Returns the result. Raises `refused` or ReplicaError."""
        if self.refusal is not None:
            code, message, details = self.refusal
            raise refused(code, message, **details)
        if self.error is not None:
            error_name, message = self.error
            error_type = _ERRORS.get(error_name, ReplicaError)
            raise error_type(message)
        return decoder.decode(self.result)


class _QueuedCall(NamedTuple):
    call: ShardCall
    reply: asyncio.Future[ShardReply | None]


_NumberedReplies: TypeAlias = list[tuple[int, ShardReply]]
"""Replies, each with the position of its call in the batch."""
Handler: TypeAlias = Callable[[ShardCall], Awaitable[ShardReply | None]]
"""A function that executes a call, or returns None if this member does not serve the shard."""
_decode_reply = Decoder(ShardReply).decode
_decode_replies = Decoder(_NumberedReplies).decode


async def reply_with(result: Awaitable[object], leader: int) -> ShardReply:
    """Returns the reply for the result of a command or a query, which may be or raise an exception."""
    try:
        value = await result
    except (CommandRefused, ReplicaError) as error:
        value = error
    if isinstance(value, CommandRefused):
        return ShardReply(refusal=(value.code, value.message, value.details), leader=leader)
    if isinstance(value, ReplicaError):
        return ShardReply(error=(type(value).__name__, str(value)), leader=leader)
    return ShardReply(Raw(encode(value)), leader=leader)


class ShardRouter:
    """The client and the server of the requests for shards on other members."""

    def __init__(self, member_id: int, channel: Callable[[int], grpc.aio.Channel | None]) -> None:
        self.handlers: list[Handler] = []
        self.round = Round(siblings_min=2)
        """The round in which this member proposes the commands with siblings, from all members."""
        self._member_id = member_id
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._leaders: dict[int, int] = {}
        self._responded_s: defaultdict[int, float] = defaultdict(lambda: -inf)
        self._failed_s: defaultdict[int, float] = defaultdict(lambda: -inf)
        self._pending: defaultdict[int, dict[asyncio.Timeout, None]] = defaultdict(dict)
        """The calls in flight to each member, in a deterministic order."""
        self._has_pending = asyncio.Event()
        self._outbox: defaultdict[int, list[_QueuedCall]] = defaultdict(list)
        """The commands of this iteration of the event loop, by member."""
        self._senders: set[asyncio.Task[None]] = set()

    def register_rpc(self, server: grpc.aio.Server) -> None:
        decode_calls = Decoder(list[ShardCall]).decode
        handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
            METHOD: grpc.unary_unary_rpc_method_handler(self._serve, Decoder(ShardCall).decode, encode),
            BATCH_METHOD: grpc.unary_stream_rpc_method_handler(self._serve_batch, decode_calls, encode),
        }
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))

    async def _serve(self, call: ShardCall, _: object) -> ShardReply:
        if call.action == "probe":
            return ShardReply(accepts_batches=True)
        async with self.round.write() if call.has_siblings else nullcontext():
            return await self._execute(call)

    async def _serve_batch(self, calls: list[ShardCall], _: object) -> AsyncIterator[_NumberedReplies]:
        async with self.round.write() if all(call.has_siblings for call in calls) else nullcontext():
            positions = {asyncio.create_task(self._execute(call)): position for position, call in enumerate(calls)}
            try:
                while positions:
                    await asyncio.wait(positions, return_when=asyncio.FIRST_COMPLETED)
                    finished = [task for task in positions if task.done()]
                    replies = [(positions.pop(task), task.result()) for task in finished]
                    for part in split_batches(replies):
                        yield part
            finally:
                for task in positions:
                    task.cancel()

    async def _execute(self, call: ShardCall) -> ShardReply:
        for handler in self.handlers:
            try:
                reply = await handler(call)
            except DECODE_ERRORS as error:  # A later release has sent a new query.
                return ShardReply(error=(UnknownCommand.__name__, str(error)), leader=self._member_id)
            if reply is not None:
                return reply
        return ShardReply()

    def leader(self, group: int) -> int:
        """Returns the leader of a remote shard according to the last reply, or 0."""
        return self._leaders.get(group, 0)

    async def call(
        self, call: ShardCall, holders: Callable[[], Sequence[int]], is_local: Callable[[], object]
    ) -> ShardReply | None:
        """Returns the reply of one of the `holders`, or None, without effect, once the shard `is_local`.

        Raises NoLeader if no member serves the shard in time, or RemoteUnreachable.
        """
        if len(call.data) + len(call.key) > CALL_BYTES_MAX:
            raise CommandTooLarge(f"a request for a shard on another node can have at most {CALL_BYTES_MAX} bytes")
        deadline_s = self._loop.time() + PROPOSE_TIMEOUT_S
        while not is_local():
            leader = self._leaders.get(call.group)
            # Members that failed recently come last. Otherwise the leader comes first.
            candidates = sorted(holders(), key=lambda holder: (self.is_suspect(holder), holder != leader))
            for member in candidates:
                if member != self._member_id:
                    reply = await self.try_member(member, call)
                    if reply is not None:
                        self._leaders[call.group] = reply.leader
                        return reply
                if self._loop.time() >= deadline_s:
                    break
            if self._loop.time() >= deadline_s:
                raise NoLeader(f"no node with a replica of shard {call.group} has a quorum")
            await asyncio.sleep(RETRY_INTERVAL_S)
        return None

    def is_suspect(self, member: int) -> bool:
        """Returns whether a member has recently failed to respond, so that it should be tried last."""
        return self._failed_s[member] > self._loop.time() - SUSPECT_S

    async def call_member(self, member: int, send: Callable[[], Awaitable[ResultT]]) -> ResultT | None:
        """Runs any RPC to a member for as long as that responds to probes.

        Returns None if the request was not sent. Raises RemoteUnreachable if its outcome is unknown.
        """
        silent_s = self._loop.time() - self._responded_s[member]
        if silent_s > RESPONSIVE_S:
            is_responsive = await self._probe(member)
            if not is_responsive:
                return None
        pending = self._pending[member]
        try:
            # `_abort_unless_responsive` makes this timeout expire if the member stops responding.
            async with asyncio.timeout(None) as timeout:
                pending[timeout] = None
                self._has_pending.set()
                try:
                    return await send()
                finally:
                    pending.pop(timeout, None)
        except (TimeoutError, grpc.aio.AioRpcError) as error:
            self._on_failure(member)
            raise RemoteUnreachable("the node did not respond") from error

    async def try_member(self, member: int, call: ShardCall) -> ShardReply | None:
        """Returns the member's reply, or None if another member may be tried. Raises RemoteUnreachable."""
        try:
            if call.action == "propose":
                reply = await self._enqueue(member, call)
            else:
                reply = await self.call_member(member, partial(self._send, member, call))
        except RemoteUnreachable as error:
            if self._may_repeat(call):
                return None
            raise RemoteUnreachable(f"the node that has shard {call.group} did not respond") from error
        if reply is None or not reply.leader:
            return None
        if reply.error is not None:
            error_name, _ = reply.error
            had_no_effect = call.action != "propose" or error_name == NoLeader.__name__
            if had_no_effect:
                return None
        return reply

    @staticmethod
    def _may_repeat(call: ShardCall) -> bool:
        return call.action != "propose"

    def _enqueue(self, member: int, call: ShardCall) -> asyncio.Future[ShardReply | None]:
        """Adds a call to the member's next batch. The future has the result or the error of `call_member`."""
        if not self._outbox:
            self._loop.call_soon(self._flush_outbox)
        queued = _QueuedCall(call, self._loop.create_future())
        self._outbox[member].append(queued)
        return queued.reply

    def _flush_outbox(self) -> None:
        for member, calls in self._outbox.items():
            for batch in split_batches(calls, items_max=BATCH_CALLS_MAX, size=lambda queued: len(queued.call.data)):
                sender = asyncio.create_task(self._forward(member, batch), name="shard calls")
                self._senders.add(sender)
                sender.add_done_callback(self._senders.discard)
        self._outbox.clear()

    async def _forward(self, member: int, batch: list[_QueuedCall]) -> None:
        """Completes the future of each call in a batch."""
        try:
            await self.call_member(member, partial(self._send_batch, member, batch))
        except Exception as error:  # noqa: BLE001 - raised again in the callers
            for queued in batch:
                if not queued.reply.done():
                    queued.reply.set_exception(error)
        else:
            for queued in batch:  # The calls without a reply were not sent.
                _complete(queued, None)
        finally:
            for queued in batch:
                queued.reply.cancel()

    async def _send_batch(self, member: int, batch: list[_QueuedCall]) -> None:
        if len(batch) == 1:  # A unary RPC is cheaper.
            _complete(batch[0], await self._send(member, batch[0].call))
            return
        channel = self._channel(member)
        if channel is None:
            return
        rpc = channel.unary_stream(f"/{SERVICE}/{BATCH_METHOD}", encode, _decode_replies)
        async for replies in rpc([queued.call for queued in batch], timeout=CALL_TIMEOUT_S):
            self._on_response(member)
            for position, reply in replies:
                _complete(batch[position], reply)
        if not all(queued.reply.done() for queued in batch):
            raise RemoteUnreachable("the node did not reply to all calls")

    async def _send(self, member: int, call: ShardCall, timeout_s: float = CALL_TIMEOUT_S) -> ShardReply:
        if (channel := self._channel(member)) is None:
            return ShardReply()
        rpc = channel.unary_unary(f"/{SERVICE}/{METHOD}", encode, _decode_reply)
        reply: ShardReply = await rpc(call, timeout=timeout_s)
        self._on_response(member)
        return reply

    def _on_response(self, member: int) -> None:
        self._responded_s[member] = self._loop.time()
        self._failed_s[member] = -inf

    def _on_failure(self, member: int) -> None:
        self._responded_s[member] = -inf
        self._failed_s[member] = self._loop.time()

    async def _probe(self, member: int) -> bool:
        try:
            await self._send(member, ShardCall(0, "probe"), PROBE_TIMEOUT_S)
        except grpc.aio.AioRpcError:
            self._on_failure(member)
            return False
        return True

    async def run(self) -> None:
        """Ends the calls to members that have stopped responding, which would otherwise wait for their timeout."""
        while True:
            await self._has_pending.wait()
            await asyncio.sleep(RESPONSIVE_S / 2)
            if not any(self._pending.values()):
                self._has_pending.clear()
            async with TaskScope("probes") as scope:
                for member, pending in self._pending.items():
                    if pending and self._loop.time() - self._responded_s[member] > RESPONSIVE_S / 2:
                        scope.spawn(self._abort_unless_responsive(member), name=f"{member:x}")

    async def _abort_unless_responsive(self, member: int) -> None:
        if not await self._probe(member):
            pending = self._pending[member]
            while pending:
                timeout, _ = pending.popitem()
                timeout.reschedule(self._loop.time())


def _complete(queued: _QueuedCall, reply: ShardReply | None) -> None:
    if not queued.reply.done():
        queued.reply.set_result(reply)
