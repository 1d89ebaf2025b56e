"""Tests that deferred writes keep their order, are bounded, and are not lost when a connection closes."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from services.gateway.proxy.downstream import DownstreamConnection
from services.gateway.proxy.write_batch import BATCH_TRANSPORTS_MAX, DEFERRED_BYTES_MAX, BatchedTransport, WriteBatch
from services.gateway.routing.route import Route
from tests.unit.services.gateway.proxy.local_proxy import respond_with, running_proxy


class RecordingTransport:
    """A fake transport that records the written data and the calls that end the connection."""

    def __init__(self) -> None:
        self.calls: list[bytes | str] = []
        self.is_lost = False

    def write(self, data: bytes) -> None:
        self.calls.append(data)

    def writelines(self, pieces: list[bytes]) -> None:
        self.calls += pieces

    def write_eof(self) -> None:
        self.calls.append("write_eof")

    def close(self) -> None:
        self.calls.append("close")

    def abort(self) -> None:
        self.calls.append("abort")

    def can_write_eof(self) -> bool:
        return True

    def is_closing(self) -> bool:
        return self.is_lost

    def get_extra_info(self, name: str) -> None: ...


def create_transport(batch: WriteBatch | None = None) -> tuple[BatchedTransport, Any]:
    wrapped: Any = RecordingTransport()
    return BatchedTransport(wrapped, batch or open_batch(WriteBatch())), wrapped


def open_batch(batch: WriteBatch) -> WriteBatch:
    """Makes the first write of the batch, after which writes are deferred."""
    create_transport(batch)[0].write(b"first")
    return batch


async def test_the_first_write_is_sent_at_once_and_later_ones_are_joined() -> None:
    transport, wrapped = create_transport(WriteBatch())
    for rounds in range(2):
        transport.write(b"a")
        transport.writelines([b"b", b"c"])
        transport.write(b"d")
        assert wrapped.calls == [b"a", b"bcd"] * rounds + [b"a"]
        await asyncio.sleep(0)
        assert wrapped.calls == [b"a", b"bcd"] * (rounds + 1)


async def test_writes_beyond_the_limit_are_sent_at_once_and_in_order() -> None:
    transport, wrapped = create_transport()
    full = bytes(DEFERRED_BYTES_MAX)
    transport.write(b"a")
    transport.write(full)
    transport.write(b"b")
    transport.writelines([full, b"c"])
    transport.write(b"d")
    assert wrapped.calls == [b"a", full, b"b", full, b"c"]
    await asyncio.sleep(0)
    assert wrapped.calls[5:] == [b"d"]


@pytest.mark.parametrize("method", ["write_eof", "close", "abort"])
async def test_deferred_data_is_sent_before_the_connection_ends(method: str) -> None:
    transport, wrapped = create_transport()
    transport.write(b"a")
    getattr(transport, method)()
    await asyncio.sleep(0)
    assert wrapped.calls == [b"a", method]


async def test_a_lost_connection_is_skipped() -> None:
    batch = open_batch(WriteBatch())
    first, lost = create_transport(batch)
    second, other = create_transport(batch)
    first.write(b"a")
    second.write(b"b")
    lost.is_lost = True
    await asyncio.sleep(0)
    assert (lost.calls, other.calls) == ([], [b"b"])


async def test_a_failed_write_aborts_only_its_own_connection() -> None:
    reported: list[Exception] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))
    batch = open_batch(WriteBatch())
    first, failing = create_transport(batch)
    second, other = create_transport(batch)
    error = RuntimeError("Cannot call write() after write_eof()")
    failing.write = Mock(side_effect=error)
    first.write(b"a")
    second.write(b"b")
    await asyncio.sleep(0)
    assert (failing.calls, other.calls, reported) == (["abort"], [b"b"], [error])


async def test_a_full_batch_is_sent_at_once() -> None:
    batch = WriteBatch()
    pairs = [create_transport(batch) for _ in range(BATCH_TRANSPORTS_MAX + 2)]
    for transport, _ in pairs:
        transport.write(b"a")
    assert [wrapped.calls for _, wrapped in pairs] == [[b"a"]] * (BATCH_TRANSPORTS_MAX + 1) + [[]]
    await asyncio.sleep(0)
    assert all(wrapped.calls == [b"a"] for _, wrapped in pairs)


async def test_a_client_that_half_closes_receives_a_deferred_response() -> None:
    async with running_proxy(respond_with(b""), Route(path="/a", upstream="u")) as run:
        connection = DownstreamConnection(run.proxy)
        _, wrapped = create_transport()
        connection.connection_made(wrapped)
        open_batch(run.proxy.writes)
        connection.data_received(b"GET /b HTTP/1.1\r\nHost: a\r\n\r\n")
        assert not wrapped.calls
        assert not connection.eof_received()
        assert [data[:12] for data in wrapped.calls] == [b"HTTP/1.1 404"]
        connection.connection_lost(None)
