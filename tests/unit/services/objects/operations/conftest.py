"""Fixtures for an in-memory store served over HTTP, with the `AWS_...` variables pointing to it."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cluster.clients.objects import Credentials, S3Client
from net.http import HttpClient, HttpServer, parse_url
from net.s3.client.bucket import open_bucket
from net.s3.client.config import config_from_shell
from orrery.main import main
from runtime.real import EventLoopNet, SystemClock
from services.objects.api.s3.handler import LIMITS, S3Handler
from tests.unit.net.s3.client.stores import isolated_aws
from tests.unit.services.objects.api.s3.client import KEY
from tests.unit.services.objects.api.s3.conftest import drives, handler

__all__ = ["drives", "handler", "isolated_aws"]


@pytest.fixture
async def s3(handler: S3Handler, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> AsyncIterator[S3Client]:
    server = HttpServer(EventLoopNet(), SystemClock(), "127.0.0.1:0", handler, LIMITS, streams=True)
    await server.start()
    url = f"http://{server.address}"
    variables = {"AWS_ENDPOINT_URL": url, "AWS_ACCESS_KEY_ID": KEY.id, "AWS_SECRET_ACCESS_KEY": KEY.secret}
    for name, value in {**variables, "ORRERY_DATA_DIR": str(tmp_path)}.items():
        monkeypatch.setenv(name, value)
    http = HttpClient(EventLoopNet())
    yield S3Client(http, parse_url(url), Credentials(KEY.id, KEY.secret), SystemClock())
    http.close()
    await server.stop(0)


def bucket(name):
    """Opens a bucket of the store with the client that backup and mirror use."""
    return open_bucket(config_from_shell(), name, jobs=2)


async def run(*arguments: str) -> int:
    """Runs `orrery objects ...` in a thread, so that the store can keep serving."""
    return await asyncio.to_thread(main, ["objects", *arguments])
