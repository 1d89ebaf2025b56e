"""S3 stores on loopback for the tests of `net.s3.client` and its users."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from botocore.retries.standard import ExponentialBackoff

from net.http import HttpServer, Response, parse_url
from net.s3.client.bucket import open_bucket
from net.s3.client.config import StoreConfig
from net.s3.signature import Credentials
from runtime.real import EventLoopNet, SystemClock

KEY = Credentials("id", "secret")


@pytest.fixture(autouse=True)
def isolated_aws(monkeypatch, tmp_path):
    """Hides the developer's AWS configuration, and removes the pauses between retries."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "aws-config"))
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(tmp_path / "aws-credentials"))
    monkeypatch.setattr(ExponentialBackoff, "delay_amount", lambda *_: 0)


class ScriptedStore:
    """Sends the given responses in order and repeats the last. A response may be a function of the request."""

    def __init__(self, responses):
        self.responses = list(responses)
        self.requests = []
        self.url = ""

    async def __call__(self, request):
        self.requests.append(request)
        response = self.responses.pop(0) if len(self.responses) > 1 else self.responses[0]
        return response(request) if callable(response) else response


@asynccontextmanager
async def scripted_store(*responses, net=None) -> AsyncIterator[ScriptedStore]:
    store = ScriptedStore(responses)
    server = HttpServer(net or EventLoopNet(), SystemClock(), "127.0.0.1:0", store)
    await server.start()
    store.url = f"{'https' if net else 'http'}://{server.address}"
    try:
        yield store
    finally:
        await server.stop(0)


@asynccontextmanager
async def scripted_bucket(*responses):
    async with scripted_store(*responses) as store:
        with open_bucket(StoreConfig(parse_url(store.url), KEY), "bkt", jobs=2) as bucket:
            yield store, bucket


def error(status, code, more=""):
    return Response(status, f"<Error><Code>{code}</Code>{more}</Error>".encode())


def listing(*keys, end="<IsTruncated>false</IsTruncated>"):
    rows = "".join(
        f"<Contents><Key>{key}</Key><Size>1</Size><ETag>e</ETag>"
        "<LastModified>2020-01-01T00:00:00Z</LastModified></Contents>"
        for key in keys
    )
    return Response(200, f"<ListBucketResult>{end}{rows}</ListBucketResult>".encode())


def truncated(token=""):
    return "<IsTruncated>true</IsTruncated>" + (token and f"<NextContinuationToken>{token}</NextContinuationToken>")
