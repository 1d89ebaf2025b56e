"""The client against the failures and peculiarities of other stores."""

import asyncio
import contextlib
import random
from base64 import b64encode
from hashlib import md5

import pytest

from net.http import Response, parse_url
from net.s3.client.botocore_hooks import is_redirect_allowed
from net.s3.client.bucket import UploadedPart
from net.s3.client.errors import StoreError
from tests.unit.net.s3.client.stores import error, isolated_aws, listing, scripted_bucket, scripted_store, truncated
from tests.waiting import until

__all__ = ["isolated_aws"]
STORED = Response(200, headers=[("etag", '"e"')])
COMPLETED = Response(200, b'<CompleteMultipartUploadResult><ETag>"e-1"</ETag></CompleteMultipartUploadResult>')
PARTS = {1: UploadedPart(1, "e")}


async def keys(bucket, prefix=""):
    return [each.key async for each in bucket.list_objects(prefix)]


async def test_a_listing_follows_continuation_tokens():
    async with scripted_bucket(listing("a", end=truncated("t")), listing(end=truncated("u")), listing("b")) as (
        store,
        bucket,
    ):
        assert await keys(bucket) == ["a", "b"]
    assert "continuation-token=u" in store.requests[2].query


@pytest.mark.parametrize(
    "page",
    [
        listing("p/a", end=truncated() + "<NextMarker>p/a</NextMarker>"),
        listing("p/a", end=truncated("the same again")),
        listing("p/a", end=""),
        listing("outside-the-prefix"),
        Response(200),
        Response(200, b"<html><body>Please log in</body></html>"),
        Response(200, listing("p/a", "p/b").body[:-60]),
        Response(200, listing("p/a").body.replace(b"<Size>1</Size>", b"")),
        error(200, "InternalError"),
    ],
)
async def test_an_incomplete_listing_is_an_error(page):
    async with scripted_bucket(page) as (_, bucket):
        with pytest.raises(StoreError):
            await keys(bucket, "p/")


async def test_a_damaged_listing_is_parsed_or_raises_a_store_error():
    chance = random.Random(1)
    valid = listing("a", "b").body
    fragments = [b"", b"<", b"9" * 5000, b"-", b"\xff", b"&", b"<Size/>", b"99999-", b"%ff", b"e999"]
    async with scripted_bucket(None) as (store, bucket):
        for _ in range(80):
            at = chance.choice([index + 1 for index, byte in enumerate(valid) if byte == ord(">")])
            store.responses = [Response(200, valid[:at] + chance.choice(fragments) + valid[at + chance.randrange(3) :])]
            with contextlib.suppress(StoreError):
                assert len(await keys(bucket)) == 2


@pytest.mark.parametrize("ending", [b"<Error><Code>InternalError</Code></Error>", b""])
async def test_a_completion_that_fails_after_its_200_is_retried_or_fails(ending):
    late = Response(200, b'<?xml version="1.0"?>\n' + b" " * 300 + ending)
    async with scripted_bucket(late, COMPLETED) as (store, bucket):
        await bucket.complete_upload("k", "1", PARTS)
        assert len(store.requests) == 2
        for response in (late, Response(200)):
            store.responses = [response]
            with pytest.raises(StoreError):
                await bucket.complete_upload("k", "1", PARTS)


async def test_throttling_and_server_errors_are_retried():
    async with scripted_bucket(Response(429), error(503, "SlowDown"), Response(502, b"<html>"), STORED) as (
        store,
        bucket,
    ):
        assert await bucket.put("k", b"data", {}) == "e"
    assert [request.body for request in store.requests] == [b"data"] * 4


async def test_an_interrupted_download_is_retried():
    async def half():
        yield b"da"
        raise ConnectionResetError

    async with scripted_bucket(lambda _: Response(200, half(), length=4), Response(200, b"data")) as (_, bucket):
        assert (await bucket.get("k", {}, bytes_max=4)).body == b"data"
        with pytest.raises(StoreError, match="longer than"):
            await bucket.get("k", {}, bytes_max=3)


async def test_uploads_and_deletions_carry_content_md5_as_object_lock_requires():
    async with scripted_bucket(STORED, STORED, Response(200, b"<DeleteResult/>")) as (store, bucket):
        await bucket.put("k", b"whole", {})
        await bucket.upload_part("k", "1", 1, b"part")
        assert await bucket.delete_many(["k"]) == {}
    for request in store.requests:
        assert request.headers.get("content-md5") == b64encode(md5(request.body).digest()).decode()
        assert request.headers.get("x-amz-sdk-checksum-algorithm") is None
        assert request.headers.get("x-amz-checksum-crc32") is None


async def test_objects_are_deleted_one_by_one_if_the_store_lacks_delete_objects():
    responses = error(400, "NotImplemented"), Response(204), error(403, "AccessDenied")
    async with scripted_bucket(*responses) as (store, bucket):
        assert await bucket.delete_many(["a", "b"]) == {"b": "AccessDenied"}
    assert [request.method for request in store.requests] == ["POST", "DELETE", "DELETE"]


async def test_a_bucket_in_another_region_is_signed_for_that_region():
    elsewhere = error(400, "AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>")
    async with scripted_bucket(elsewhere, STORED) as (store, bucket):
        await bucket.put("k", b"data", {})
    assert "/eu-west-1/s3/" in store.requests[1].headers.get("authorization")


def redirect(url):
    return lambda request: Response(307, headers=[("location", url + request.target)])


async def test_a_temporary_redirect_is_followed():
    async with scripted_store(STORED) as other, scripted_bucket(redirect(other.url)) as (_, bucket):
        await bucket.upload_part("a/../b c", "1", 1, b"data")
    (request,) = other.requests
    assert (request.path, request.body, request.headers.get("host")) == ("/bkt/a/../b c", b"data", other.url[7:])
    assert "uploadId=1" in request.query


async def test_redirects_to_other_hosts_and_endless_ones_are_errors():
    async with scripted_store(STORED) as other:
        for response, message in (
            (redirect(other.url.replace("127.0.0.1", "localhost")), "use it as the endpoint"),
            (redirect(""), "more than 3 times"),
            (Response(301), "301"),
        ):
            async with scripted_bucket(response) as (_, bucket):
                with pytest.raises(StoreError, match=message):
                    await bucket.put("k", b"data", {})
    assert not other.requests


@pytest.mark.parametrize(
    ("endpoint", "target", "is_allowed"),
    [
        ("https://s3.store.example", "https://bkt.s3-eu.store.example", True),
        ("https://store.example", "https://eu.store.example", True),
        ("https://store.example", "https://other.example", False),
        ("https://s3.store.example", "https://otherstore.example", False),
        ("https://s3.store.example", "http://s3.store.example", False),
        ("http://192.0.2.1", "http://193.0.2.1", False),
    ],
)
def test_a_redirect_stays_in_the_stores_domain(endpoint, target, is_allowed):
    assert is_redirect_allowed(parse_url(endpoint), parse_url(target)) is is_allowed


async def test_a_cancelled_request_is_not_retried():
    def cancel(_):
        task.cancel()
        return Response(503)

    async with scripted_bucket(cancel) as (store, bucket):
        task = asyncio.create_task(bucket.put("k", b"data", {}))
        await until(task.done)
        await asyncio.to_thread(bucket._threads.shutdown)
    assert len(store.requests) <= 2
