"""Tests of the S3 client against Orrery's S3 API and against failing servers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.clients.objects import Credentials, S3Client, S3Failure, S3OutcomeUnknown, S3Reply, client
from cluster.clients.objects.failures import parse_error_response
from net.http import Handler, Headers, HttpClient, Request, Response, parse_url
from runtime.real import EventLoopNet, SystemClock
from services.objects.api.s3.handler import S3Handler
from tests.unit.cluster.clients.objects.conftest import client_for_handler
from tests.unit.free_ports import free_port


@pytest.fixture(autouse=True)
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "PAUSE_S", 0.001)


async def test_put_get_round_trip(handler: S3Handler) -> None:
    async with client_for_handler(handler) as s3:
        await s3("PUT", "photos")
        key = "a b/ü&+%~(1).jpg"
        data = bytes(range(256)) * 4000
        put = await s3("PUT", "photos", key, {}, {"x-amz-meta-of": "ann"}, memoryview(data))
        got = await s3("GET", "photos", key)
        assert (bytes(got.body), got.etag, got.headers.get("x-amz-meta-of")) == (data, put.etag, "ann")
        assert not (await s3("HEAD", "photos", key)).body
        assert b"&amp;+%" in bytes((await s3("GET", "photos", query={"prefix": "a b/ü&+"})).body)


async def test_failures_carry_status_and_error_code(handler: S3Handler) -> None:
    async with client_for_handler(handler) as s3:
        with pytest.raises(S3Failure, match="NoSuchBucket: ") as raised:
            await s3("GET", "none", "k")
        assert (raised.value.status, raised.value.code) == (404, "NoSuchBucket")
        with pytest.raises(S3Failure, match="404"):
            await s3("HEAD", "none")
    for wrong, code in ((Credentials("AK", "secret"), "InvalidAccessKeyId"), (None, "AccessDenied")):
        async with client_for_handler(handler, wrong) as s3:
            with pytest.raises(S3Failure, match=code):
                await s3("PUT", "photos")


def scripted_handler(*replies: Response) -> tuple[list[Request], Handler]:
    asked: list[Request] = []

    async def answer(request: Request) -> Response:
        asked.append(request)
        return replies[min(len(asked), len(replies)) - 1]

    return asked, answer


def error(code: str, more: str = "") -> bytes:
    return f"<Error><Code>{code}</Code>{more}</Error>".encode()


async def test_transient_errors_are_retried() -> None:
    asked, answer = scripted_handler(
        Response(503, error("SlowDown")), Response(200, b"\n \n" + error("InternalError")), Response(200, b"<Done/>")
    )
    async with client_for_handler(answer) as s3:
        assert bytes((await s3("POST", "b", "k", {"uploadId": "1"})).body) == b"<Done/>"
    assert len(asked) == 3


async def test_wrong_region_is_retried_in_bucket_region() -> None:
    elsewhere = error("AuthorizationHeaderMalformed", "<Region>eu-west-1</Region>")
    asked, answer = scripted_handler(Response(400, elsewhere), Response(200))
    async with client_for_handler(answer) as s3:
        await s3("GET", "b")
    assert "/eu-west-1/s3/" in (asked[1].headers.get("authorization") or "")


@given(st.integers(200, 599), st.binary(max_size=60) | st.just(b"<Error/>") | st.just(b"<ErrorResponse/>"))
def test_any_error_response_is_a_failure(status: int, body: bytes) -> None:
    assert parse_error_response(status, Headers(), body).code == str(status)


def test_a_document_with_another_root_is_rejected() -> None:
    with pytest.raises(S3Failure, match="not a ListBucketResult"):
        S3Reply(200, Headers(), memoryview(b"<html/>")).document("ListBucketResult")


async def test_unreachable_server_raises_after_retries() -> None:
    http = HttpClient(EventLoopNet())
    s3 = S3Client(http, parse_url(f"http://127.0.0.1:{free_port()}"), None, SystemClock(), attempts_max=2)
    with pytest.raises(S3OutcomeUnknown, match=r"127\.0\.0\.1"):
        await s3("GET", "b")
    http.close()
