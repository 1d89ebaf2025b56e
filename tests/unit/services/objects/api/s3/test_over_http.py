"""Tests connection-level behavior, such as slow or missing request bodies."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from net.http import HttpServer
from net.http.address import split_address
from runtime.real import EventLoopNet, SystemClock
from services.objects.api.s3.handler import LIMITS, S3Handler
from tests.unit.services.objects.api.s3.client import KEY, S3Client, signature_headers
from tests.unit.services.objects.memory_drive import MemoryDrive
from tests.waiting import until

LARGE = bytes(3 << 20)


@pytest.fixture
async def address(handler: S3Handler) -> AsyncIterator[str]:
    server = HttpServer(EventLoopNet(), SystemClock(), "127.0.0.1:0", handler, LIMITS, streams=True)
    await server.start()
    yield server.address
    await server.stop(0)


async def send(
    address: str, method: str, target: str, size: int, **more: str
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Opens a connection and sends only the request headers."""
    reader, writer = await asyncio.open_connection(*split_address(address))
    headers = {"host": address, "content-length": str(size), **more}
    headers |= signature_headers(KEY, method, target, headers, SystemClock().wall_s())
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items())]
    writer.write(("\r\n".join(lines) + "\r\n\r\n").encode())
    return reader, writer


async def test_interrupted_upload_leaves_no_fragments(s3: S3Client, address: str, drives: list[MemoryDrive]) -> None:
    _, writer = await send(address, "PUT", "/bkt/k", len(LARGE))
    writer.write(LARGE[: 2 << 20])
    await until(lambda: any(drive.shards for drive in drives))
    writer.transport.abort()
    await until(lambda: not any(drive.shards for drive in drives))
    assert (await s3("GET", "/bkt/k")).code == "NoSuchKey"


async def test_100_continue_is_sent_only_for_accepted_requests(s3: S3Client, address: str) -> None:
    reader, writer = await send(address, "PUT", "/none/k", len(LARGE), expect="100-continue")
    assert (await reader.readline()).startswith(b"HTTP/1.1 404 ")
    writer.close()
    reader, writer = await send(address, "PUT", "/bkt/k", len(LARGE), expect="100-continue")
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(LARGE)
    assert (await reader.readline()).startswith(b"HTTP/1.1 200 ")
    writer.close()


async def test_100_continue_is_sent_for_empty_body(address: str) -> None:
    """Otherwise botocore misparses the next response on the connection."""
    reader, writer = await send(address, "PUT", "/bkt/k", 0, expect="100-continue")
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert (await reader.readline()).startswith(b"HTTP/1.1 404 ")
    writer.close()


async def test_traffic_is_counted(s3: S3Client, handler: S3Handler, address: str) -> None:
    await s3("PUT", "/bkt/k", LARGE)
    await s3("GET", "/bkt/k", range="bytes=0-99999")
    counted = {sample.name: sample.value for metric in handler.metrics.collect() for sample in metric.samples}
    assert counted["orrery_objects_s3_received_bytes_total"] == len(LARGE)
    assert counted["orrery_objects_s3_sent_bytes_total"] >= 100_000
