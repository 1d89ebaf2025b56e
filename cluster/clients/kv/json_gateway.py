"""Serves one prefix of kv through etcd's JSON gateway, for a program that a node supervises.

The program sees a single etcd member. Its calls use the node's `KvClient`, so they can reach the system group, fail
over between members, and are subject to partitions. The caller authenticates the requests.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from typing import Any, TypeVar

import grpc

from cluster.clients.kv.client import KvClient
from cluster.clients.kv.errors import KvError, KvRefused
from cluster.clients.kv.ranges import prefix_end
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.mvccpb.kv_pb2 import Event
from net.http import Request, Response
from net.rpc.in_process import InProcessServer
from net.rpc.transcoding import Transcoder

T = TypeVar("T")

VERSION = b'{"etcdserver": "3.5.0", "etcdcluster": "3.5.0"}'
PENDING_RESPONSES_MAX = 1000
"""The number of unread responses at which a watch is cancelled."""


def is_within(prefix: bytes, request: Any) -> bool:
    """Returns whether all keys of a request have the prefix. A transaction is checked at every depth."""
    if isinstance(request, pb.TxnRequest):
        parts = (*request.compare, *request.success, *request.failure)
        return all(is_within(prefix, part) for part in parts)
    if isinstance(request, pb.RequestOp):
        field = request.WhichOneof("request") or "request_put"  # An empty operation counts as a put of the empty key.
        return is_within(prefix, getattr(request, field))
    if not request.key.startswith(prefix):
        return False
    range_end = getattr(request, "range_end", b"")
    return not range_end or prefix < range_end <= prefix_end(prefix)


class _WatchQueue(asyncio.Queue[pb.WatchResponse]):
    """A `WatchListener` that queues the responses of one watch."""

    def on_events(self, events: Sequence[Event], revision: int) -> None:
        if self.qsize() < PENDING_RESPONSES_MAX:
            self.put_nowait(pb.WatchResponse(header=pb.ResponseHeader(revision=revision), events=events))
        elif self.qsize() == PENDING_RESPONSES_MAX:
            self.on_gap()

    def on_gap(self) -> None:
        self.put_nowait(pb.WatchResponse(canceled=True))


class JsonGateway:
    """An HTTP handler for ranges, puts, deletions, transactions, leases and one watch per request."""

    def __init__(self, kv: KvClient, prefix: bytes, url: str, required_key: bytes) -> None:
        """Creates the handler. `kv` must be running, and `url` is the address that the member list returns.

        Reads and writes fail while `required_key` is missing, so the program cannot act on a kv that lost its data.
        """
        self._kv = kv
        self._prefix = prefix
        self._url = url
        self._required_key = required_key
        self.key_is_missing = asyncio.Event()
        """Set whenever a request fails because `required_key` is missing."""
        self.admit: Callable[[pb.TxnRequest], Awaitable[bool]] | None = None
        """A check of each conditional transaction. A rejected one reports a failed comparison."""
        unary = grpc.unary_unary_rpc_method_handler
        stream = grpc.stream_stream_rpc_method_handler
        methods: dict[str, dict[str, grpc.RpcMethodHandler[Any, Any]]] = {
            "KV": {
                "Range": unary(self._operation("range")),
                "Put": unary(self._operation("put")),
                "DeleteRange": unary(self._operation("delete_range")),
                "Txn": unary(self._transaction),
            },
            "Lease": {"LeaseGrant": unary(self._grant), "LeaseKeepAlive": stream(self._keep_alive)},
            "Watch": {"Watch": stream(self._watch)},
            "Cluster": {"MemberList": unary(self._list_members)},
        }
        server = InProcessServer()
        server.add_generic_rpc_handlers(
            [
                grpc.method_handlers_generic_handler(f"etcdserverpb.{name}", handlers)
                for name, handlers in methods.items()
            ]
        )
        self._transcoder = Transcoder([pb.DESCRIPTOR.services_by_name[name] for name in methods], server)

    async def __call__(self, request: Request) -> Response:
        return await self._transcoder(request)

    def _operation(self, name: str) -> Callable[[Any, Any], Awaitable[object]]:
        """Returns a method that executes its request as a transaction with one operation."""

        async def execute(request: Any, context: Any) -> object:
            if isinstance(request, pb.RangeRequest):
                request.serializable = False  # The program cannot tell which member responds.
            operation = pb.RequestOp(**{f"request_{name}": request})
            result = await self._transaction(pb.TxnRequest(success=[operation]), context)
            response = getattr(result.responses[0], f"response_{name}")
            response.header.CopyFrom(result.header)
            return response

        return execute

    async def _transaction(self, request: pb.TxnRequest, context: Any) -> pb.TxnResponse:
        await self._authorize(request, context)
        if request.compare and self.admit is not None:
            is_admitted = await _abort_on_error(self.admit(request), context)
            if not is_admitted:
                return pb.TxnResponse(succeeded=False)
        guarded = pb.TxnRequest(success=[pb.RequestOp(request_txn=request)])
        guarded.compare.add(key=self._required_key, target=pb.Compare.VERSION, result=pb.Compare.GREATER, version=0)
        outcome = await _abort_on_error(self._kv.txn(guarded, repeat=False), context)
        result = outcome.response
        if not result.succeeded:
            self.key_is_missing.set()
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, "the node has not prepared its keys in kv")
        response = result.responses[0].response_txn
        response.header.CopyFrom(result.header)
        return response

    async def _grant(self, request: pb.LeaseGrantRequest, context: Any) -> pb.LeaseGrantResponse:
        response = await _abort_on_error(self._kv.grant(request.TTL), context)
        response.ClearField("header")  # A client that sees the Raft term decrease may never send another request.
        return response

    async def _keep_alive(self, requests: AsyncIterator[Any], context: Any) -> AsyncIterator[object]:
        async for request in requests:
            # If only kv's responses are lost, each retry would extend a lease that the program considers lost.
            if not self._kv.is_reachable:
                await _abort_on_error(self._kv.range(pb.RangeRequest(key=self._required_key)), context)
            ttl_s = await _abort_on_error(self._kv.renew(request.ID), context)
            yield pb.LeaseKeepAliveResponse(ID=request.ID, TTL=ttl_s)

    async def _watch(self, requests: AsyncIterator[pb.WatchRequest], context: Any) -> AsyncIterator[object]:
        first_request = await anext(requests, pb.WatchRequest())
        request = first_request.create_request
        responses = _WatchQueue()
        await self._authorize(request, context)
        watch = self._kv.watch(request.key, request.range_end, request.start_revision, responses)
        try:
            response = pb.WatchResponse(created=True)
            yield response
            while not response.canceled:
                response = await responses.get()
                yield response
        finally:
            watch.cancel()

    async def _list_members(self, _: object, context: object) -> pb.MemberListResponse:
        return pb.MemberListResponse(members=[pb.Member(clientURLs=[self._url])])

    async def _authorize(self, request: object, context: Any) -> None:
        if not is_within(self._prefix, request):
            await context.abort(grpc.StatusCode.PERMISSION_DENIED, "etcdserver: permission denied")


async def _abort_on_error(call: Awaitable[T], context: Any) -> T:
    try:
        return await call
    except KvError as error:
        code = error.code if isinstance(error, KvRefused) else grpc.StatusCode.UNAVAILABLE
        await context.abort(code, error.message)
        raise
