"""Sends large KV responses of the JSON gateway in parts.

Converting a whole response would hold the parsed message, a document and the JSON text besides the serialized message,
all outside the memory budget. The parts add up to the same text, because the servicer serializes each field in one
piece and in the order of its declaration.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, cast

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message_factory import GetMessageClass

from cluster.pb.etcd.etcdserverpb import rpc_pb2
from net.rpc.in_process import InProcessServer
from net.rpc.in_process.context import InProcessContext
from net.rpc.response_budget import ResponseBudget
from net.rpc.transcoding.encoding import JsonEncoder, encode_json_line
from services.kv.mvcc.wire import LENGTH_DELIMITED
from structures.varint import decode_varint

WHOLE_RESPONSE_BYTES_MAX = 1024 * 1024
"""The serialized size up to which a response is converted at once and has a Content-Length."""
PART_BYTES = 64 * 1024
"""The serialized bytes that are converted in one step, unless a single key or value is larger."""

_WIRE_TYPE_BITS = 3
"""The number of low bits of a protobuf tag that hold the wire type. The other bits hold the field number."""
_WIRE_TYPE_MASK = (1 << _WIRE_TYPE_BITS) - 1
_KV = rpc_pb2.DESCRIPTOR.services_by_name["KV"]
_RESPONSE_TYPES = {f"/{_KV.full_name}/{method.name}": method.output_type for method in _KV.methods}
_encoder = JsonEncoder()


class LargeResponse(Exception):
    """A call succeeded, and its serialized response must be sent with `stream_json`."""

    def __init__(self, kind: Descriptor, serialized: bytes) -> None:
        self.kind = kind
        self.serialized = serialized


class GatewayServer(InProcessServer):
    """The servicers of the JSON gateway. Raises LargeResponse, so that the transcoder does not convert the response."""

    async def call_unary(self, path: str, request: object, **options: Any) -> tuple[object, InProcessContext]:
        response, context = await super().call_unary(path, request, **options)
        if isinstance(response, bytes) and len(response) > WHOLE_RESPONSE_BYTES_MAX and path in _RESPONSE_TYPES:
            raise LargeResponse(_RESPONSE_TYPES[path], response)
        return response, context


async def stream_json(kind: Descriptor, serialized: bytes, budget: ResponseBudget) -> AsyncIterator[bytes]:
    """Yields the JSON text of a message in chunks, and charges the message to the budget meanwhile."""
    budget.charge(len(serialized))
    try:
        chunk = b""
        for part in _encode_message(kind, memoryview(serialized)):
            chunk += part
            if len(chunk) >= PART_BYTES:
                yield chunk
                chunk = b""
                await asyncio.sleep(0)  # Writing to a fast client never waits.
        yield chunk
    finally:
        budget.release(len(serialized))


def _encode_message(kind: Descriptor, serialized: memoryview) -> Iterator[bytes]:
    """Yields the JSON text of a message in parts. Consecutive runs of one repeated field are joined into one array."""
    yield b"{"
    previous: FieldDescriptor | None = None
    closing = b""
    for number, run in _split_fields(serialized):
        field = kind.fields_by_number[number]
        if len(run) > PART_BYTES and field.message_type is not None:
            # The run is one large nested message.
            _, tag_end = decode_varint(run, 0)
            _, body_start = decode_varint(run, tag_end)
            parts = _encode_message(field.message_type, run[body_start:])
        else:
            message = GetMessageClass(kind).FromString(bytes(run))
            document = cast(dict[str, object], _encoder.to_document(message))
            if not document:  # The field has its default value.
                continue
            text = encode_json_line(document[field.name])
            if field.is_repeated:
                text = text[1:-1]  # Strip the brackets, because the array may continue in the next run.
            parts = iter([text])
        if field is previous:
            yield b","
        else:
            if previous is not None:
                yield closing + b","
            opening, closing = (b"[", b"]") if field.is_repeated else (b"", b"")
            yield b'"%b":%b' % (field.name.encode(), opening)
        previous = field
        yield from parts
    yield closing + b"}"


def _split_fields(serialized: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Yields each field's number and its serialized elements, in runs of at most `PART_BYTES` or of one element."""
    run_tag = 0
    run_start = 0
    start = 0
    while start < len(serialized):
        tag, end = decode_varint(serialized, start)
        value, end = decode_varint(serialized, end)  # KV responses have no fixed-width fields.
        if tag & _WIRE_TYPE_MASK == LENGTH_DELIMITED:
            end += value
        starts_new_run = tag != run_tag or end - run_start > PART_BYTES
        if start and starts_new_run:
            yield run_tag >> _WIRE_TYPE_BITS, serialized[run_start:start]
            run_start = start
        run_tag = tag
        start = end
    if start:
        yield run_tag >> _WIRE_TYPE_BITS, serialized[run_start:]
