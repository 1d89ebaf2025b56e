"""Tests the tagging operations of S3 Control."""

import asyncio
import json
import random

import pytest

from services.objects.api.s3.address import parse_control_target
from services.objects.errors import S3Error
from services.objects.metadata.buckets import CompareAndSetBucketSetting, GetBucket
from tests.unit.services.objects.api.s3.client import S3Client

TARGET = "/v20180820/tags/arn%3Aaws%3As3%3A%3A%3Abkt"
ACCOUNT = {"host": "000000000000.localhost", "x_amz_account_id": "000000000000"}


def request_body(*keys: str) -> bytes:
    tags = "".join(f"<Tag><Key>{key}</Key><Value>v</Value></Tag>" for key in keys)
    return f"<TagResourceRequest><Tags>{tags}</Tags></TagResourceRequest>".encode()


async def tag_keys(client: S3Client) -> list[str]:
    tags = (await client("GET", TARGET, **ACCOUNT)).xml("ListTagsForResourceResult").find("Tags")
    return [tag.child_text("Key") for tag in tags.children]


async def error_code(client: S3Client, method: str, target: str, body: bytes = b"", **headers: str) -> str:
    reply = await client(method, target, body, **ACCOUNT | headers)
    return reply.xml("ErrorResponse").find("Error").child_text("Code")


async def test_tags_are_those_of_the_bucket(s3):
    assert await tag_keys(s3) == []
    for key in "ba":
        assert (await s3("POST", TARGET, request_body(key), **ACCOUNT)).status == 204
    assert await tag_keys(s3) == ["a", "b"]
    assert b"<Key>b</Key>" in (await s3("GET", "/bkt?tagging")).body
    for key in "abc":
        assert (await s3("DELETE", f"{TARGET}?tagKeys={key}", **ACCOUNT)).status == 204
    assert (await s3("GET", "/bkt?tagging")).code == "NoSuchTagSet"


async def test_a_concurrent_change_is_kept(s3, handler):
    metadata = handler._store.metadata

    class Interleaved:
        """Lets other requests run before each write."""

        query = staticmethod(metadata.query)

        async def propose(self, command):
            await asyncio.sleep(0.001)
            return await metadata.propose(command)

    handler._store = handler._store._replace(metadata=Interleaved())
    await asyncio.gather(*(s3("POST", TARGET, request_body(key), **ACCOUNT) for key in "abcde"))
    assert await tag_keys(s3) == list("abcde")


async def test_a_bucket_that_was_created_again_is_not_changed(s3, handler):
    metadata = handler._store.metadata
    number = (await metadata.query(GetBucket(bucket="bkt"))).number
    await s3("DELETE", "/bkt")
    await s3("PUT", "/bkt")
    command = CompareAndSetBucketSetting(bucket="bkt", name="tagging", document=b"x", number=number, expected=None)
    assert await metadata.propose(command) is False


async def test_invalid_requests_are_rejected(s3):
    assert await error_code(s3, "GET", f"{TARGET}x") == "NoSuchBucket"
    assert await error_code(s3, "GET", TARGET, x_amz_account_id="111111111111") == "AccessDenied"
    assert await error_code(s3, "GET", "/v20180820/configuration/publicAccessBlock") == "NotImplemented"
    assert await error_code(s3, "PUT", TARGET) == "MethodNotAllowed"
    assert await error_code(s3, "DELETE", TARGET) == "InvalidArgument"
    assert await error_code(s3, "POST", TARGET, b"<TagResourceRequest/>") == "MalformedXML"
    assert await error_code(s3, "POST", TARGET, request_body("aws:a")) == "InvalidTag"
    assert (await s3("POST", TARGET, request_body(*map(str, range(50))), **ACCOUNT)).status == 204
    assert await error_code(s3, "POST", TARGET, request_body("more")) == "InvalidTag"


async def test_a_bucket_can_have_the_name_of_the_api_version(s3):
    await s3("PUT", "/v20180820")
    assert (await s3("PUT", TARGET, b"data")).status == 200
    assert (await s3("GET", TARGET)).body == b"data"


async def test_policies_apply(s3, ann, nobody):
    def statement(effect, action, **more):
        return {"Effect": effect, "Principal": {"AWS": "a1"}, "Action": action, "Resource": "arn:aws:s3:::bkt", **more}

    for client in (ann, nobody):
        assert await error_code(client, "GET", TARGET) == "AccessDenied"
        assert await error_code(client, "POST", TARGET, request_body("a")) == "AccessDenied"
        assert await error_code(client, "DELETE", f"{TARGET}?tagKeys=a") == "AccessDenied"
    only_a = {"ForAllValues:StringEquals": {"aws:TagKeys": "a"}}
    allowed = statement("Allow", ["s3:ListTagsForResource", "s3:TagResource", "s3:UntagResource"], Condition=only_a)
    await s3("PUT", "/bkt?policy", json.dumps({"Statement": [allowed]}).encode())
    assert (await ann("POST", TARGET, request_body("a"), **ACCOUNT)).status == 204
    assert await error_code(ann, "POST", TARGET, request_body("b")) == "AccessDenied"
    assert await error_code(ann, "DELETE", f"{TARGET}?tagKeys=b") == "AccessDenied"
    denied = statement("Deny", "s3:PutBucketTagging")
    await s3("PUT", "/bkt?policy", json.dumps({"Statement": [allowed, denied]}).encode())
    assert await error_code(ann, "DELETE", f"{TARGET}?tagKeys=a") == "AccessDenied"
    assert await tag_keys(ann) == ["a"]


@pytest.mark.parametrize(("target", "host"), [(TARGET, "000000000000.127.0.0.1:1"), ("/bkt?location", "localhost")])
async def test_a_target_can_be_in_absolute_form(s3, target, host):
    headers = ACCOUNT | {"host": host}
    assert (await s3("GET", f"http://{host}{target}", signed_target=target, **headers)).status == 200
    assert (await s3("GET", f"http://other{target}", signed_target=target, **headers)).code == "InvalidURI"


def test_an_arbitrary_target_is_parsed_or_rejected():
    generator = random.Random(1)
    pieces = ("?", "&", "=", "tagKeys", "%", "%FF", "%3A", "/", "a", "+", "\xff")
    for _ in range(2000):
        try:
            address = parse_control_target(TARGET + "".join(generator.choices(pieces, k=6)), "localhost")
        except S3Error:
            continue
        assert address.bucket.startswith("bkt")
        assert all(name in address.query for name, _ in address.repeated if name)
