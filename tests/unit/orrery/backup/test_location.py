"""Backup locations, and buckets of stores that lack features."""

import pytest

from net.http import Response
from orrery.backup.bucket import S3Storage
from orrery.backup.location import open_storage
from orrery.backup.storage import FolderStorage, PreconditionFailed, read_all
from plugin.errors import OperatorError
from tests.unit.net.s3.client.stores import error, isolated_aws, scripted_bucket, scripted_store

__all__ = ["isolated_aws"]


@pytest.mark.parametrize(
    "text",
    [
        "gs://b/p",
        "GS://b",
        "https://host/b",
        "file:///x",
        "s3a://b",
        "s3:/b",
        "s3:host/b",
        " s3://b",
        "s3://",
        "s3://a b",
        "",
    ],
)
async def test_a_url_never_becomes_a_folder(text):
    with pytest.raises(OperatorError) as raised:
        async with open_storage(text):
            pass
    assert raised.value.code == 2


@pytest.mark.parametrize("text", ["backups", "/mnt/2026-12-24T10:15", "./gs:/b", "daily:1"])
async def test_a_path_is_a_folder(text):
    async with open_storage(text) as storage:
        assert isinstance(storage, FolderStorage)


async def test_the_scheme_is_case_insensitive(monkeypatch):
    async with scripted_store(Response(200), error(403, "AccessDenied")) as store:
        monkeypatch.setenv("AWS_ENDPOINT_URL", store.url)
        async with open_storage("S3://bkt/a/b/") as storage:
            await storage.put("file", b"data")
        assert store.requests[0].path == "/bkt/a/b/file"
        with pytest.raises(OperatorError, match="s3://bkt: AccessDenied"):
            async with open_storage("s3://bkt") as storage:
                await storage.put("file", b"data")


async def test_conditional_write_falls_back_to_compare_then_write():
    files = {}

    def respond(request):
        if request.method == "GET":
            return (
                Response(200, files["lock"], headers=[("etag", files["lock"].decode())])
                if files
                else error(404, "NoSuchKey")
            )
        if request.headers.get("if-match") or request.headers.get("if-none-match"):
            return error(501, "NotImplemented")
        files["lock"] = request.body
        return Response(200, headers=[("etag", request.body.decode())])

    async with scripted_bucket(respond) as (_, client):
        storage = S3Storage(client, "")
        first = await storage.put_if_version("lock", b"1", None)
        await storage.put_if_version("lock", b"2", first)
        for version in (None, first):
            with pytest.raises(PreconditionFailed):
                await storage.put_if_version("lock", b"3", version)
    assert files == {"lock": b"2"}


@pytest.mark.parametrize(
    "second", [Response(200, b"abcd"), Response(206, b"ab", headers=[("content-range", "bytes 0-1/4")])]
)
async def test_a_download_rejects_the_wrong_range(second):
    async with scripted_bucket(Response(206, b"ab", headers=[("content-range", "bytes 0-1/4")]), second) as (_, client):
        with pytest.raises(OSError, match="instead of one from 2"):
            await read_all(S3Storage(client, ""), "file")
