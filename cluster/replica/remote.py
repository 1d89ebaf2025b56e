"""Remote access to a replicated state over the internal port, for processes without a replica: client and server."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Generic, TypeAlias, cast

import grpc
import grpc.aio
from msgspec.msgpack import Decoder

from cluster.pb.orrery.replica.v1.state_pb2 import AskRequest, ChangeRequest, StateAnswer
from cluster.replica.commands import Command, CommandRefused, Query, ResultT, StateCodec, StateT, encode, result_decoder
from cluster.replica.interface import ReplicaError
from cluster.replica.state import PROPOSE_TIMEOUT_S, QUERY_TIMEOUT_S, ReplicatedState
from runtime.decode_errors import DECODE_ERRORS

MARGIN_S = 2.0
"""Seconds by which the client's RPC timeout exceeds the server's proposal or query timeout."""
_rejection_decoder = Decoder(tuple[str, str, dict[str, str]])


Context: TypeAlias = "grpc.aio.ServicerContext[object, object]"


class RemoteUnreachable(ReplicaError):
    """The remote process did not respond."""


def serve_state(server: grpc.aio.Server, name: str, kind: type[StateT], state: ReplicatedState[StateT]) -> None:
    """Serves a local state to other processes under a gRPC service name such as `orrery.seats.v1.Seats`."""
    codec = StateCodec(kind)

    async def propose_command(request: ChangeRequest, context: Context) -> StateAnswer:
        return await _execute_request(lambda: state.propose(codec.decode_command(request.command)), context)

    async def handle_query(request: AskRequest, context: Context) -> StateAnswer:
        return await _execute_request(
            lambda: state.query(codec.decode_query(request.query), fresh=request.fresh), context
        )

    to_bytes = StateAnswer.SerializeToString
    handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {
        "Change": grpc.unary_unary_rpc_method_handler(propose_command, ChangeRequest.FromString, to_bytes),
        "Ask": grpc.unary_unary_rpc_method_handler(handle_query, AskRequest.FromString, to_bytes),
    }
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(name, handlers),))


async def _execute_request(call: Callable[[], Awaitable[object]], context: Context) -> StateAnswer:
    try:
        result = call()
    except DECODE_ERRORS as error:
        await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
    try:
        return StateAnswer(result=encode(await result))
    except CommandRefused as refused:
        return StateAnswer(refusal=encode((refused.code, refused.message, refused.details)))
    except ReplicaError as error:
        await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))


class RemoteStateClient(Generic[StateT]):
    """A `ReplicatedState` client that calls the members with replicas, failing over between them."""

    refused: type[CommandRefused] = CommandRefused
    unavailable_code = ""
    """The code of a refusal that means that the member has no quorum, so that the next call goes to another one."""

    def __init__(self, name: str, channel: Callable[[int], grpc.aio.Channel | None], members: Sequence[int]) -> None:
        """Creates a client of the state `name` on `members`. `channel` returns the channel for a member ID."""
        self._name = name
        self._channel = channel
        self._members = members
        self._next = 0
        """The index in `_members` of the member to call next, which is the one that responded last."""

    async def propose(self, command: Command[StateT, ResultT]) -> ResultT:
        # Without a response the outcome is unknown, so the command must not be retried on another member.
        return await self._call(
            "Change", command, ChangeRequest(command=encode(command)), PROPOSE_TIMEOUT_S, attempts=1
        )

    async def query(self, query: Query[StateT, ResultT], *, fresh: bool = True) -> ResultT:
        request = AskRequest(query=encode(query), fresh=fresh)
        return await self._call("Ask", query, request, QUERY_TIMEOUT_S, attempts=len(self._members))

    async def _call(
        self,
        method: str,
        operation: Command[StateT, ResultT] | Query[StateT, ResultT],
        request: ChangeRequest | AskRequest,
        timeout_s: float,
        attempts: int,
    ) -> ResultT:
        while True:
            index = self._next
            attempts = attempts - 1
            channel = self._channel(self._members[index % len(self._members)])
            assert channel is not None, "a member of the cluster has an address"
            call = channel.unary_unary(
                f"/{self._name}/{method}", type(request).SerializeToString, StateAnswer.FromString
            )
            try:
                answer: StateAnswer = await call(request, timeout=timeout_s + MARGIN_S)
            except grpc.aio.AioRpcError as error:
                self._next = index + 1
                if not attempts:
                    raise self.refused.unavailable(
                        RemoteUnreachable(f"{error.code().name}: {error.details()}")
                    ) from error
                continue
            if answer.WhichOneof("answer") == "refusal":
                code, message, details = _rejection_decoder.decode(answer.refusal)
                if code == self.unavailable_code:
                    self._next = index + 1
                    if attempts:
                        continue
                raise self.refused(code, message, **details)
            return cast("ResultT", result_decoder(type(operation)).decode(answer.result))
