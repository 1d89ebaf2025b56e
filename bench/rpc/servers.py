"""One server process of the benchmark: `python -m bench.rpc.servers ENGINE PORT`.

The same servicer runs on three engines. The interpreter, the event loop (uvloop if the engine supports it) and the
protobuf runtime are the same for all.
"""

import asyncio
import sys
from collections.abc import AsyncIterator
from concurrent import futures
from typing import Any, TypeAlias

import grpc
import grpc.aio
import uvloop

from cluster.pb.orrery.rpctest.v1 import rpctest_pb2 as pb
from cluster.pb.orrery.rpctest.v1 import rpctest_pb2_grpc as stubs
from net.rpc.grpc import Server
from runtime.real import EventLoopNet

Context: TypeAlias = "grpc.aio.ServicerContext[Any, Any]"
HOST = "127.0.0.1"


class AsyncServicer(stubs.TestServiceServicer):
    async def EmptyCall(self, request: pb.Empty, context: Context) -> pb.Empty:
        return pb.Empty()

    async def UnaryCall(self, request: pb.SimpleRequest, context: Context) -> pb.SimpleResponse:
        return pb.SimpleResponse(payload=request.payload)

    async def StreamingOutputCall(
        self, request: pb.StreamingOutputCallRequest, context: Context
    ) -> AsyncIterator[pb.StreamingOutputCallResponse]:
        for parameters in request.response_parameters:
            yield pb.StreamingOutputCallResponse(payload=pb.Payload(body=b"\0" * parameters.size))

    async def FullDuplexCall(
        self, request_iterator: AsyncIterator[pb.StreamingOutputCallRequest], context: Context
    ) -> AsyncIterator[pb.StreamingOutputCallResponse]:
        async for request in request_iterator:
            yield pb.StreamingOutputCallResponse(payload=request.payload)


class SyncServicer(stubs.TestServiceServicer):
    def EmptyCall(self, request, context):  # type: ignore[no-untyped-def]
        return pb.Empty()

    def UnaryCall(self, request, context):  # type: ignore[no-untyped-def]
        return pb.SimpleResponse(payload=request.payload)

    def StreamingOutputCall(self, request, context):  # type: ignore[no-untyped-def]
        for parameters in request.response_parameters:
            yield pb.StreamingOutputCallResponse(payload=pb.Payload(body=b"\0" * parameters.size))

    def FullDuplexCall(self, request_iterator, context):  # type: ignore[no-untyped-def]
        for request in request_iterator:
            yield pb.StreamingOutputCallResponse(payload=request.payload)


async def serve_orrery(port: int) -> None:
    servicer: Any = AsyncServicer()
    server = Server(EventLoopNet())
    stubs.add_TestServiceServicer_to_server(servicer, server)
    await server.listen(HOST, port)
    print("ready", flush=True)
    await asyncio.Event().wait()


async def serve_grpc_aio(port: int) -> None:
    servicer: Any = AsyncServicer()
    server = grpc.aio.server(options=[("grpc.so_reuseport", 0), ("grpc.http2.max_ping_strikes", 0)])
    stubs.add_TestServiceServicer_to_server(servicer, server)
    server.add_insecure_port(f"{HOST}:{port}")
    await server.start()
    print("ready", flush=True)
    await server.wait_for_termination()


def serve_grpc_threads(port: int) -> None:
    servicer: Any = SyncServicer()
    server = grpc.server(futures.ThreadPoolExecutor(max_workers=8), options=[("grpc.so_reuseport", 0)])
    stubs.add_TestServiceServicer_to_server(servicer, server)
    server.add_insecure_port(f"{HOST}:{port}")
    server.start()
    print("ready", flush=True)
    server.wait_for_termination()


def main() -> None:
    engine = sys.argv[1]
    port = int(sys.argv[2])
    if engine == "orrery":
        uvloop.run(serve_orrery(port))
    elif engine == "grpc.aio":
        uvloop.run(serve_grpc_aio(port))
    elif engine == "grpcio threads":
        serve_grpc_threads(port)
    else:
        raise SystemExit(f"unknown engine {engine!r}")


if __name__ == "__main__":
    main()
