"""Tests the descriptions of gRPC calls on a real connection."""

import asyncio
import gc
import weakref

import grpc
import pytest

from cluster.pipeline import ClientRequest
from cluster.pipeline.grpc_calls import GrpcInterceptor
from cluster.pipeline.grpc_request import authorize_call, report_stream_error
from cluster.pipeline.names import format_resource
from cluster.pipeline.permissions import READ, WRITE
from cluster.users.records import Grant
from net.bearer import as_internal
from net.rpc.factories import RpcOptions, create_channel, create_server, listen
from net.rpc.in_process import RequestIterator
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.unit.cluster.pipeline.standalone import Recorder, intercepted_server, new_pipeline, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers
from tests.waiting import until

MESSAGE_BYTES_MAX = 1024
PERMISSIONS = {"S/Put": WRITE.on(bytes), "S/Observe": READ.on(bytes), "S/Watch": READ.checked_by_servicer().on(bytes)}


async def put(request, context):
    if request == b"taken":
        await context.abort(grpc.StatusCode.ALREADY_EXISTS, "it is taken")
    return request


async def watch(requests, context):
    async for request in requests:
        if request == b"missing":
            report_stream_error(context, grpc.StatusCode.NOT_FOUND, "no such key", request)
        elif request == b"fatal":
            await context.abort(grpc.StatusCode.UNAVAILABLE, "no leader")
        await context.write(request)


@pytest.fixture
async def served():
    pipeline = new_pipeline(permissions=PERMISSIONS)
    interceptor = GrpcInterceptor(pipeline, SystemClock())
    server = create_server(
        RpcOptions(message_bytes_max=MESSAGE_BYTES_MAX), net=EventLoopNet(), metrics=interceptor.metrics
    )
    interceptor.attach(server)
    handlers = {"Put": grpc.unary_unary_rpc_method_handler(put), "Watch": grpc.stream_stream_rpc_method_handler(watch)}
    server.add_registered_method_handlers("p.S", handlers)
    address = f"127.0.0.1:{await listen(server, '127.0.0.1:0')}"
    async with create_channel(address, net=as_internal(EventLoopNet()), random=SystemRandomness()) as channel:
        yield pipeline, server, channel
    await server.stop(0)


async def test_the_fast_path_steps_aside_and_returns(served):
    pipeline, server, channel = served
    call = channel.unary_unary("/p.S/Put")
    await call(b"before")
    assert server.find("/p.S/Put", ()).behavior is put
    recorder = Recorder(pipeline)
    await call(b"a")
    for path in "/p.S/Put", "/p.S/Missing":
        with pytest.raises(grpc.aio.AioRpcError):
            await channel.unary_unary(path)(b"taken")
    pipeline.remove(recorder)
    await call(b"after")
    assert server.find("/p.S/Put", ()).behavior is put
    assert recorder.summary() == [
        ("S/Put", [b"a"], "ok", ""),
        ("S/Put", [b"taken"], "rejected", "ALREADY_EXISTS"),
        ("unknown", ["/p.S/Missing"], "rejected", "UNIMPLEMENTED"),
    ]
    failed = recorder.requests[1]
    assert (failed.message, failed.claims_internal, failed.connection[:10]) == ("it is taken", True, "127.0.0.1:")


async def test_messages_of_an_earlier_stream_are_reported(served):
    pipeline, _, channel = served
    stream = channel.stream_stream("/p.S/Watch")()
    await stream.write(b"before")
    await stream.read()
    recorder = Recorder(pipeline)
    for message in b"", b"key":
        await stream.write(message)
        await stream.read()
    assert recorder.summary() == [("S/Watch", [b"key"], "received", "")]
    stream.cancel()


async def test_a_stream_is_reported_when_it_opens_and_when_it_ends(served):
    pipeline, _, channel = served
    recorder = Recorder(pipeline)
    stream = channel.stream_stream("/p.S/Watch")()
    await asyncio.wait_for(stream.write(b""), 30)
    await stream.read()
    stream.cancel()
    await until(lambda: len(recorder.requests) == 2)
    assert [(each.outcome, each.ends_stream) for each in recorder.requests] == [
        ("received", False),
        ("cancelled", True),
    ]


async def test_errors_of_an_earlier_stream_are_reported(served):
    pipeline, _, channel = served
    stream = channel.stream_stream("/p.S/Watch")()
    await stream.write(b"missing")
    await stream.read()
    recorder = Recorder(pipeline)
    for message in b"missing", b"fatal":
        await stream.write(message)
    assert await stream.code() is grpc.StatusCode.UNAVAILABLE
    assert [each for each in recorder.summary() if each[2] != "received"] == [
        ("S/Watch", [b"missing"], "rejected", "NOT_FOUND"),
        ("S/Watch", [b"missing", b"fatal"], "failed", "UNAVAILABLE"),
    ]


async def test_the_failure_of_an_earlier_response_stream_is_reported(served):
    pipeline, server, channel = served
    may_fail = asyncio.Event()

    async def follow(request, context):
        await context.write(request)
        await may_fail.wait()
        await context.abort(grpc.StatusCode.NOT_FOUND, "the topic was deleted")

    server.add_registered_method_handlers("p.S", {"Follow": grpc.unary_stream_rpc_method_handler(follow)})
    stream = channel.unary_stream("/p.S/Follow")(b"")
    await stream.read()
    recorder = Recorder(pipeline)
    may_fail.set()
    await until(lambda: recorder.requests)
    assert recorder.summary() == [("S/Follow", [], "rejected", "NOT_FOUND")]
    assert recorder.requests[0].message == "the topic was deleted"


class ServerWithUsers:
    """An in-process server whose servicers check keys themselves. Its client may read the keys that start with `a`."""

    def __init__(self):
        self.users = LocalUsers("lock", SystemClock())
        self.users.set_user("ann", Grant("lock", ("read",)).for_prefix(b"a"))
        token = self.users.commit(lambda change: change.add_token("ann"))[1]
        self.metadata = (("authorization", f"Bearer {token}"),)
        self.pipeline = pipeline_with_users(self.users, {"S/Get": READ.checked_by_servicer(), **PERMISSIONS})
        self.recorder = Recorder(self.pipeline)
        self.server = intercepted_server(self.pipeline)
        handlers = {
            "Get": grpc.unary_unary_rpc_method_handler(self._get),
            "Watch": grpc.stream_stream_rpc_method_handler(self._watch),
        }
        self.server.add_registered_method_handlers("p.S", handlers)

    async def _get(self, request, context):
        if not authorize_call(context, "read", request):
            await context.abort(grpc.StatusCode.PERMISSION_DENIED)

    async def _watch(self, requests, context):
        async for request in requests:
            if not (is_allowed := context.principal.authorize("read", request)):
                report_stream_error(context, grpc.StatusCode.PERMISSION_DENIED, "permission denied", request, "read")
            await context.write(is_allowed)
        await asyncio.Event().wait()

    def watch(self, *keys):
        return self.server.call_streaming("/p.S/Watch", RequestIterator(keys), metadata=self.metadata)

    def denials(self):
        return [(each.denial, each.code) for each in self.recorder.requests if each.outcome == "denied"]


def audited_operations(caplog):
    return [getattr(record, "operation", None) for record in caplog.records if hasattr(record, "audit")]


async def test_a_denial_by_the_servicer_names_the_grant_and_the_operation(caplog):
    served = ServerWithUsers()
    for _ in range(2):
        with pytest.raises(grpc.aio.AioRpcError):
            await served.server.call_unary("/p.S/Get", b"b", metadata=served.metadata)
        served.pipeline.remove(served.recorder)
    assert served.denials() == [("read resource 'b'", "PERMISSION_DENIED")]
    assert audited_operations(caplog) == ["S/Get", "S/Get"]


async def test_a_denied_message_is_reported_while_its_stream_is_open(caplog):
    served = ServerWithUsers()
    stream = served.watch(b"a", b"b")
    assert [await anext(stream), await anext(stream)] == [True, False]
    assert served.denials() == [("read resource 'b'", "PERMISSION_DENIED")]
    assert served.recorder.requests[-1].resources == (b"b",)
    assert audited_operations(caplog) == ["S/Watch"]
    await stream.aclose()


async def test_a_denied_message_of_an_earlier_stream_names_the_grant(caplog):
    served = ServerWithUsers()
    served.pipeline.remove(served.recorder)
    may_continue = asyncio.Event()

    async def keys():
        yield b"a"
        await may_continue.wait()
        yield b"b"

    stream = served.server.call_streaming("/p.S/Watch", keys(), metadata=served.metadata)
    await anext(stream)
    served.pipeline.install(served.recorder)
    may_continue.set()
    await anext(stream)
    assert served.denials() == [("read resource 'b'", "PERMISSION_DENIED")]
    assert audited_operations(caplog) == ["S/Watch"]
    await stream.aclose()


async def test_a_json_stream_reports_its_messages_and_its_revocation():
    served = ServerWithUsers()
    stream = served.watch(b"a")
    await anext(stream)
    served.users.set_user("ann")
    with pytest.raises(grpc.aio.AioRpcError):
        await anext(stream)
    assert served.recorder.summary() == [
        ("S/Watch", [], "received", ""),
        ("S/Watch", [b"a"], "received", ""),
        ("S/Watch", [b"a"], "denied", "PERMISSION_DENIED"),
    ]


async def test_calls_to_unknown_methods_are_counted_while_the_pipeline_is_inactive(served):
    pipeline, _, channel = served
    with pytest.raises(grpc.aio.AioRpcError):
        await channel.unary_unary("/p.S/Missing")(b"")
    results = [key for each in pipeline.protocol("grpc").operations for key in each.durations]
    assert results == [("rejected", 0, "UNIMPLEMENTED", False)]


@pytest.mark.parametrize("end", [None, b"", b"z", b"k" * 9999 + b"l", b"k" * 10_000 + b"\0"], ids=range(5))
def test_a_request_keeps_only_the_logged_part_of_a_resource(end):
    pipeline = new_pipeline()
    Recorder(pipeline)
    resource = b"k" * 10_000 if end is None else (b"k" * 10_000, end)
    message, stream = (ClientRequest(pipeline.protocol("grpc").operation("Watch"), "") for _ in range(2))
    message.add_resource(resource)
    stream.find_resources(iter, message.resources)
    assert len(repr(stream.resources)) < 600
    assert [*map(format_resource, stream.resources)] == [format_resource(resource)]


async def test_an_ended_stream_is_freed_without_the_garbage_collector(served):
    _, server, channel = served
    calls = []

    async def follow(requests, context):
        calls.append(weakref.ref(context))
        context.add_done_callback(lambda _: context.code())
        await watch(requests, context)

    server.add_registered_method_handlers("p.S", {"Follow": grpc.stream_stream_rpc_method_handler(follow)})
    gc.disable()
    try:
        stream = channel.stream_stream("/p.S/Follow")()
        await stream.write(b"a")
        await stream.read()
        stream.cancel()
        await until(lambda: calls[0]() is None)
    finally:
        gc.enable()


@pytest.mark.parametrize("has_reader_task", [False, True])
async def test_an_undecodable_message_ends_its_stream(served, has_reader_task):
    pipeline, server, channel = served
    has_cleaned_up = asyncio.Event()

    async def read(requests):
        async for _ in requests:
            pass

    async def serve(requests, context):
        reader = asyncio.create_task(read(requests)) if has_reader_task else await read(requests)
        await context.write(b"")
        try:
            await asyncio.Event().wait()
        finally:
            reader.cancel()

    async def serve_and_clean_up(requests, context):
        try:
            await serve(requests, context)
        finally:
            await asyncio.sleep(0)
            has_cleaned_up.set()

    handler = grpc.stream_stream_rpc_method_handler(serve_and_clean_up, request_deserializer=int)
    server.add_registered_method_handlers("p.S", {"Numbers": handler})
    recorder = Recorder(pipeline)
    stream = channel.stream_stream("/p.S/Numbers")()
    await stream.write(b"not a number")
    await until(has_cleaned_up.is_set)
    assert await stream.code() is grpc.StatusCode.INTERNAL
    assert recorder.summary()[-1] == ("S/Numbers", [], "rejected", "INTERNAL")


def counted_failures(pipeline):
    results = (result for each in pipeline.protocol("grpc").own_counts() for result in each.results)
    return [result for result in results if result[0] != "ok"]


@pytest.mark.parametrize(("size", "code"), [(1, "INTERNAL"), (MESSAGE_BYTES_MAX + 1, "RESOURCE_EXHAUSTED")])
async def test_an_undecodable_or_oversized_request_is_rejected(served, size, code):
    pipeline, server, channel = served
    handler = grpc.unary_unary_rpc_method_handler(put, request_deserializer=int)
    server.add_registered_method_handlers("p.S", {"Number": handler})
    recorder = Recorder(pipeline)
    with pytest.raises(grpc.aio.AioRpcError):
        await channel.unary_unary("/p.S/Number")(b"x" * size)
    assert recorder.summary() == [("S/Number", [], "rejected", code)]
    assert counted_failures(pipeline) == [("rejected", code, 1)]


async def test_an_undecodable_json_stream_is_rejected():
    served = ServerWithUsers()
    served.server.report_rejection("/p.S/Watch", grpc.StatusCode.UNKNOWN, "unexpected EOF", peer="")
    assert served.recorder.summary() == [("S/Watch", [], "rejected", "UNKNOWN")]


async def test_a_denial_while_the_log_is_off_is_not_attached_to_a_later_error():
    served = ServerWithUsers()

    async def keys():
        served.pipeline.remove(served.recorder)
        yield b"b"

    stream = served.server.call_streaming("/p.S/Watch", keys(), metadata=served.metadata)
    assert await anext(stream) is False
    served.pipeline.install(served.recorder)
    report_stream_error(stream.context, grpc.StatusCode.NOT_FOUND, "no such key", b"a")
    assert (served.recorder.requests[-1].outcome, served.recorder.requests[-1].denial) == ("rejected", "")
    await stream.aclose()


async def test_the_deadline_of_a_call_is_not_a_client_error_of_its_method():
    async def acquire(request, context):
        if request == b"taken":
            await context.abort(grpc.StatusCode.DEADLINE_EXCEEDED, "the lock is not free")
        await asyncio.Event().wait()

    pipeline = new_pipeline(permissions={"S/Acquire": WRITE.blocking().rejecting_with("DEADLINE_EXCEEDED")})
    server = intercepted_server(pipeline)
    recorder = Recorder(pipeline)
    server.add_registered_method_handlers("p.S", {"Acquire": grpc.unary_unary_rpc_method_handler(acquire)})
    for name in b"taken", b"no quorum":
        with pytest.raises(grpc.aio.AioRpcError):
            await server.call_unary("/p.S/Acquire", name, timeout_s=0.01)
    assert [each.outcome for each in recorder.requests if each.ends_stream] == ["rejected", "failed"]
    assert counted_failures(pipeline) == [("rejected", "DEADLINE_EXCEEDED", 1), ("failed", "DEADLINE_EXCEEDED", 1)]


async def test_the_audit_log_names_a_stream_while_the_request_log_is_off(caplog):
    served = ServerWithUsers()
    served.pipeline.remove(served.recorder)
    stream = served.server.call_streaming(
        "/p.S/Watch", RequestIterator([b"b"]), metadata=served.metadata, peer="ipv4:127.0.0.1:7"
    )
    assert await anext(stream) is False
    entries = [(each.protocol, each.operation, each.peer) for each in caplog.records if hasattr(each, "audit")]
    assert entries == [("grpc", "S/Watch", "127.0.0.1:7")]
    await stream.aclose()


async def test_the_revocation_of_an_earlier_call_names_the_grant_and_the_resource():
    async def observe(request, context):
        await context.write(request)
        await asyncio.Event().wait()

    served = ServerWithUsers()
    served.pipeline.remove(served.recorder)
    served.server.add_registered_method_handlers("p.S", {"Observe": grpc.unary_stream_rpc_method_handler(observe)})
    stream = served.server.call_streaming("/p.S/Observe", b"a", metadata=served.metadata)
    await anext(stream)
    served.pipeline.install(served.recorder)
    served.users.set_user("ann")
    with pytest.raises(grpc.aio.AioRpcError):
        await anext(stream)
    assert served.recorder.summary() == [("S/Observe", [b"a"], "denied", "PERMISSION_DENIED")]
    assert served.denials() == [("p.S/Observe needs read on resource 'a'", "PERMISSION_DENIED")]
