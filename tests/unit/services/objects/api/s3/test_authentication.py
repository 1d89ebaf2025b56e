"""Tests signatures. Examples are from "Authenticating Requests (AWS Signature Version 4)" in S3's API reference."""

from urllib.parse import quote, urlencode

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.aws.sigv4 import SignatureError, parse_amz_date, parse_authorization
from cluster.replica.commands import Command, Query, ResultT
from net.http.message import Headers
from net.s3.signature import CredentialScope, canonical_request, sign, signing_key, string_to_sign
from services.objects.api.s3 import signature_v2
from services.objects.api.s3.address import parse_target
from services.objects.api.s3.authentication import (
    AuthenticatedUser,
    SignedRequest,
    authenticate,
    headers_from_presigned_query,
    headers_in_query,
)
from services.objects.errors import ErrorCode, S3Error
from services.objects.metadata.cluster import GetAccessKey
from services.objects.metadata.interface import ShardState
from services.objects.records import AccessKey, User

KEY = AccessKey(id="AKIAIOSFODNN7EXAMPLE", secret="wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY", user="root", created_ms=0)
USER = User(id="root", name="root", is_root=True)
HOST = "examplebucket.s3.amazonaws.com"
EMPTY = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
NOW_S = 1369353600
SCOPE = "20130524/us-east-1/s3/aws4_request"


class SingleKeyMetadata:
    """Fake metadata that contains one access key."""

    async def propose(self, command: Command[ShardState, ResultT]) -> ResultT:
        raise NotImplementedError

    async def query(self, query: Query[ShardState, ResultT], *, fresh: bool = True) -> ResultT:
        assert isinstance(query, GetAccessKey)
        return (KEY, USER) if query.id == KEY.id else None  # type: ignore[return-value]


async def sender_of(
    method: str, target: str, headers: dict[str, str], now_s: float = NOW_S
) -> AuthenticatedUser | None:
    address = parse_target(target, headers.get("host", HOST), ("s3.amazonaws.com",))
    sent = SignedRequest(method, address.canonical_path, address.resource, address.query, {"host": HOST, **headers})
    return await authenticate(SingleKeyMetadata(), now_s, sent)


def signed(names: str, signature: str, **headers: str) -> dict[str, str]:
    return {
        "authorization": f"AWS4-HMAC-SHA256 Credential={KEY.id}/{SCOPE},SignedHeaders={names},Signature={signature}",
        "x-amz-date": "20130524T000000Z",
        "x-amz-content-sha256": EMPTY,
        **{name.replace("_", "-"): value for name, value in headers.items()},
    }


GET = signed(
    "host;range;x-amz-content-sha256;x-amz-date",
    "f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41",
    range="bytes=0-9",
)
PUT = signed(
    "date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class",
    "98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd",
    date="Fri, 24 May 2013 00:00:00 GMT",
    x_amz_storage_class="REDUCED_REDUNDANCY",
    x_amz_content_sha256="44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072",
)
LIFECYCLE = signed(
    "host;x-amz-content-sha256;x-amz-date", "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"
)
LIST = signed(
    "host;x-amz-content-sha256;x-amz-date", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
)
PRESIGNED = (
    "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2F"
    "aws4_request&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature="
    "aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
)


@pytest.mark.parametrize(
    ("method", "target", "headers"),
    [
        ("GET", "/test.txt", GET),
        ("PUT", "/test$file.text", PUT),
        ("PUT", "/test%24file.text", PUT),
        ("GET", "/?lifecycle", LIFECYCLE),
        ("GET", "/?max-keys=2&prefix=J", LIST),
        ("GET", "/?prefix=J&max-keys=2", LIST),
        ("GET", PRESIGNED, {}),
    ],
)
async def test_documented_signatures_are_accepted(method: str, target: str, headers: dict[str, str]) -> None:
    sender = await sender_of(method, target, headers)
    assert sender is not None
    assert sender.user == USER


def test_the_documented_signature_of_version_2() -> None:
    text = signature_v2.string_to_sign("GET", "/johnsmith/photos/puppy.jpg", {}, {}, "1175139620")
    assert signature_v2.sign(KEY.secret, text) == "NpgCjnDzrM+WFzoENXmpNDUsSn8="


async def test_presigned_v2_url_signs_query_headers() -> None:
    query = {"Expires": "1469353600", "versionId": "null", "uploads": "", "x-id": "a", "x-amz-acl": "private"}
    text = "PUT\n\n\n1469353600\nx-amz-acl:private\n/examplebucket/a%20b?uploads&versionId=null"
    headers = headers_in_query(query)
    assert signature_v2.string_to_sign("PUT", "/examplebucket/a%20b", query, headers, "1469353600") == text
    signature = quote(signature_v2.sign(KEY.secret, text), safe="")
    target = f"/a%20b?AWSAccessKeyId={KEY.id}&Signature={signature}&{urlencode(query)}"
    sender = await sender_of("PUT", target, {})
    assert sender is not None
    assert sender.user == USER


async def test_v2_authorization_header_is_verified() -> None:
    headers = {"date": "Fri, 24 May 2013 00:00:00 GMT", "content-type": "text/plain", "x-amz-acl": "private"}
    text = "PUT\n\ntext/plain\nFri, 24 May 2013 00:00:00 GMT\nx-amz-acl:private\n/examplebucket/a?acl"
    headers["authorization"] = f"AWS {KEY.id}:{signature_v2.sign(KEY.secret, text)}"
    assert await sender_of("PUT", "/a?acl", headers) == AuthenticatedUser(USER, None, KEY.id)
    for target in ("/a/?acl", "/?acl", "/b?acl"):
        with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
            await sender_of("PUT", target, headers)
    with pytest.raises(S3Error) as caught:
        await sender_of("PUT", "/a?acl", headers, NOW_S + 901)
    assert caught.value.code == ErrorCode.REQUEST_TIME_TOO_SKEWED
    with pytest.raises(S3Error) as caught:
        await sender_of("PUT", "/a?acl", {**headers, "x-amz-acl": "public-read"})
    assert caught.value.code == ErrorCode.SIGNATURE_DOES_NOT_MATCH


async def test_v2_signature_excludes_trailing_whitespace() -> None:
    sent = Headers.from_lines([b"Date: Fri, 24 May 2013 00:00:00 GMT ", b"Content-Type: text/plain\t"])
    signature = signature_v2.sign(KEY.secret, "PUT\n\ntext/plain\nFri, 24 May 2013 00:00:00 GMT\n/examplebucket/a")
    headers = {**sent.first_values, "authorization": f"AWS {KEY.id}:{signature}"}
    assert await sender_of("PUT", "/a", headers) == AuthenticatedUser(USER, None, KEY.id)


async def test_v2_signature_distinguishes_trailing_slash_in_key() -> None:
    headers = {"host": "localhost", "date": "Fri, 24 May 2013 00:00:00 GMT"}
    for signed_path, path, fits in (("/b/", "/b", True), ("/b", "/b", True), ("/b/k/", "/b/k", False)):
        text = f"GET\n\n\n{headers['date']}\n{signed_path}"
        sent = {**headers, "authorization": f"AWS {KEY.id}:{signature_v2.sign(KEY.secret, text)}"}
        if fits:
            assert await sender_of("GET", path, sent) == AuthenticatedUser(USER, None, KEY.id)
        else:
            with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
                await sender_of("GET", path, sent)


async def test_non_ascii_headers_and_date_header_are_verified() -> None:
    """The headers are as boto3 sends them when an application sets them."""
    names = "date;host;x-amz-content-sha256;x-amz-meta-name"
    headers = {"date": "Fri, 24 May 2013 00:00:00 GMT", "x-amz-content-sha256": EMPTY, "host": HOST}
    request = canonical_request("PUT", "/a", "", {**headers, "x-amz-meta-name": "é"}, names, EMPTY)
    scope = CredentialScope("20130524", "us-east-1", "s3")
    signature = sign(signing_key(KEY.secret, scope), string_to_sign(request, "20130524T000000Z", scope))
    headers["authorization"] = signed(names, signature)["authorization"]
    for sent in ("é", "é".encode().decode("latin-1")):
        assert await sender_of("PUT", "/a", {**headers, "x-amz-meta-name": sent}) is not None


def test_presigned_url_ignores_checksum_parameters() -> None:
    query = {"x-amz-checksum-crc32": "AAAAAA==", "x-amz-sdk-checksum-algorithm": "CRC32", "X-Amz-Signature": "a"}
    assert headers_from_presigned_query(query | {"x-id": "PutObject", "x-amz-meta-a": "b"}) == {"x-amz-meta-a": "b"}


async def test_unsigned_request_is_anonymous() -> None:
    assert await sender_of("GET", "/test.txt", {}) is None


@pytest.mark.parametrize(
    ("target", "headers", "code"),
    [
        ("/test.txt", {**GET, "range": "bytes=0-8"}, ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        ("/other.txt", GET, ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        ("/test.txt", {**GET, "x-amz-acl": "public-read"}, ErrorCode.ACCESS_DENIED),
        (f"{PRESIGNED}&versionId=1", {}, ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        (PRESIGNED.replace("=86400", "=604801"), {}, ErrorCode.ACCESS_DENIED),
        (PRESIGNED.replace("=86400", "=soon"), {}, ErrorCode.AUTHORIZATION_QUERY_PARAMETERS_ERROR),
        (PRESIGNED.replace("us-east-1%2F", ""), {}, ErrorCode.AUTHORIZATION_QUERY_PARAMETERS_ERROR),
        ("/a?X-Amz-Algorithm=AWS4-HMAC-SHA256", {}, ErrorCode.AUTHORIZATION_QUERY_PARAMETERS_ERROR),
        ("/a?AWSAccessKeyId=a&Signature=b&Expires=1", {}, ErrorCode.ACCESS_DENIED),
        ("/a?AWSAccessKeyId=a&Signature=b", {}, ErrorCode.ACCESS_DENIED),
        (f"/a?AWSAccessKeyId={KEY.id}&Signature=b&Expires=1469353600", {}, ErrorCode.SIGNATURE_DOES_NOT_MATCH),
        ("/a", {"authorization": "AWS AKIA:c2ln"}, ErrorCode.ACCESS_DENIED),
        ("/a", {"authorization": "Bearer AKIA"}, ErrorCode.INVALID_REQUEST),
        ("/test.txt", {**GET, "x-amz-content-sha256": "hello"}, ErrorCode.INVALID_ARGUMENT),
        ("/a", {"authorization": "AWS4-HMAC-SHA256 Credential=x"}, ErrorCode.AUTHORIZATION_HEADER_MALFORMED),
        ("/a", {**GET, "x-amz-date": "20130523T235959Z"}, ErrorCode.AUTHORIZATION_HEADER_MALFORMED),
        ("/a", {**GET, "x-amz-date": "yesterday"}, ErrorCode.ACCESS_DENIED),
        (
            "/a",
            {**GET, "authorization": GET["authorization"].replace("AKIA", "AKIB")},
            ErrorCode.INVALID_ACCESS_KEY_ID,
        ),
    ],
)
async def test_authentication_failures_have_specific_codes(
    target: str, headers: dict[str, str], code: ErrorCode
) -> None:
    with pytest.raises(S3Error) as caught:
        await sender_of("GET", target, headers)
    assert caught.value.code == code


async def test_signatures_and_presigned_urls_expire() -> None:
    await sender_of("GET", "/test.txt", GET, NOW_S + 899)
    for late_s in (901, -901):
        with pytest.raises(S3Error) as caught:
            await sender_of("GET", "/test.txt", GET, NOW_S + late_s)
        assert caught.value.code == ErrorCode.REQUEST_TIME_TOO_SKEWED
    await sender_of("GET", PRESIGNED, {}, NOW_S + 86400)
    with pytest.raises(S3Error, match="expired"):
        await sender_of("GET", PRESIGNED, {}, NOW_S + 86401)
    with pytest.raises(S3Error, match="not yet valid"):
        await sender_of("GET", PRESIGNED, {}, NOW_S - 901)


@given(st.text(max_size=200) | st.text(max_size=100).map("AWS4-HMAC-SHA256 Credential=a/20130524/r/s3/".__add__))
def test_arbitrary_authorization_is_parsed_or_rejected(authorization: str) -> None:
    try:
        parse_authorization(authorization)
    except SignatureError:
        pass


def test_invalid_timestamps_parse_to_none() -> None:
    assert parse_amz_date("20130524T000000Z") == NOW_S
    assert [parse_amz_date(time) for time in ("20131324T000000Z", "20130524T250000Z", "", "20130524")] == [None] * 4
