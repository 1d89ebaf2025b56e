"""Tests that the console lists the object store page by page and decodes names correctly."""

import os
from pathlib import Path

import pytest

from net.http import HttpClient, HttpError, HttpServer, Request, Response
from plugin.local.liveness import process_start_time
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from plugin.service_api import ServiceApiClient
from plugin.views import PAGE, ViewQuery
from runtime.real import EventLoopNet, SystemClock
from services.objects.operations.views import BucketsView
from tests.unit.free_ports import free_block

BUCKETS = b"""<ListAllMyBucketsResult><Buckets><Bucket><Name>photos</Name>
<CreationDate>2026-01-01T00:00:00Z</CreationDate></Bucket></Buckets></ListAllMyBucketsResult>"""
OBJECTS = b"""<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated>
<NextContinuationToken>more</NextContinuationToken>
<Contents><Key>a/%3Cb%3E+%D0%BA</Key><Size>7</Size><LastModified>2026-01-02T00:00:00Z</LastModified></Contents>
<CommonPrefixes><Prefix>a/b%20c/</Prefix></CommonPrefixes></ListBucketResult>"""


async def test_buckets_folders_and_objects(tmp_path: Path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    base = free_block()
    directory.create()
    node = NodeState("objects", "running", os.getpid(), process_start_time(os.getpid()))
    directory.save(state := ClusterState("127.0.0.1", base, "small", "token", {"objects-1": node}))
    directory.secrets.mkdir()
    (directory.secrets / "objects.root_secret_key").write_text("secret")
    asked: list[Request] = []

    async def answer(request: Request) -> Response:
        asked.append(request)
        if request.path == "/none":
            return Response(404, b"<Error><Code>NoSuchBucket</Code></Error>")
        return Response(200, BUCKETS if request.path == "/" else OBJECTS)

    server = HttpServer(EventLoopNet(), SystemClock(), f"127.0.0.1:{base + 150}", answer)
    await server.start()
    http = HttpClient(EventLoopNet())

    async def listed(folder: str, start: str = "") -> list[tuple[str, str, str | None]]:
        found = await BucketsView().read(
            ServiceApiClient("objects", directory, http), ViewQuery(folder=folder, start=start)
        )
        assert found.next == ("more" if folder else "")
        return [(row.name, row.cells[0], row.folder) for row in found.rows]

    try:
        assert await listed("") == [("photos", "", "photos/")]
        found = [("..", "", "photos/"), ("b c/", "", "photos/a/b c/"), ("<b> к", "7 B", None)]
        assert await listed("photos/a/", "here") == found
        assert "authorization" in dict(asked[-1].headers)
        for part in ("delimiter=%2F", f"max-keys={PAGE}", "prefix=a%2F", "continuation-token=here"):
            assert part in asked[-1].query
        with pytest.raises(HttpError, match="NoSuchBucket"):
            await listed("none/")
        node.pid = None
        directory.save(state)
        with pytest.raises(HttpError, match="no object store process is running"):
            await listed("")
    finally:
        http.close()
        await server.stop(0.0)
