"""Tests that a client that sends faster than the proxy parses does not starve other clients."""

import asyncio
from typing import Any

import pytest

from net.rpc.grpc.transport import FULL_READ_BYTES
from net.rpc.http2.frames import PREFACE
from services.gateway.http2.downstream import Http2DownstreamConnection
from services.gateway.proxy.downstream import DownstreamConnection
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy
from tests.waiting import until

SETTINGS = b"\x00\x00\x00\x04\x00\x00\x00\x00\x00"
UNKNOWN = b"\x00\x3f\x00\x63\x00\x00\x00\x00\x00" + bytes(0x3F00)
UPLOAD = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"


class Transport:
    """A fake transport that records pause and resume calls."""

    def __init__(self) -> None:
        self.calls: list[str] = []

    def get_extra_info(self, name: str) -> None: ...
    def write(self, data: bytes) -> None: ...
    def writelines(self, data: list[bytes]) -> None: ...
    def close(self) -> None: ...

    abort = close

    def is_closing(self) -> bool:
        return False

    def pause_reading(self) -> None:
        self.calls.append("pause")

    def resume_reading(self) -> None:
        self.calls.append("resume")


@pytest.mark.parametrize(
    ("kind", "first", "more"),
    [(DownstreamConnection, UPLOAD, b"1\r\na\r\n"), (Http2DownstreamConnection, PREFACE + SETTINGS, UNKNOWN)],
)
async def test_one_full_read_per_event_loop_iteration(kind: type[Any], first: bytes, more: bytes) -> None:
    seen: list[bytes] = []
    async with running_proxy(respond_with(b"", seen)) as run:
        connection = kind(run.proxy)
        transport = Transport()
        connection.connection_made(transport)
        connection.data_received(first)
        if kind is DownstreamConnection:
            await until(lambda: seen)
        assert transport.calls == []
        connection.data_received(more * (FULL_READ_BYTES // len(more) + 1))
        assert transport.calls == ["pause"]
        await asyncio.sleep(0)
        assert transport.calls == ["pause", "resume"]
        connection.connection_lost(None)
