"""Compression and CORS."""

import gzip
import json
import random
import zlib

import pytest

from net.http import Headers, Request
from net.http.body_budget import BodyBudget
from services.documents.requests.fields import REQUEST_BYTES_MAX
from tests.unit.services.documents.local_store import store_loop  # noqa: F401
from tests.unit.services.documents.test_document_model import ITEM, KEY, filled_store

LARGE_ITEM = KEY | {"text": {"S": "x" * 300_000}}
PUT = json.dumps({"TableName": "things", "Item": LARGE_ITEM}).encode()
GET = json.dumps({"TableName": "things", "Key": KEY}).encode()


def send(store, action, body, method="POST", **headers):
    fields = [(name.replace("_", "-"), value) for name, value in headers.items()]
    return store.respond(
        Request(method, "/", Headers([("x-amz-target", f"DynamoDB_20120810.{action}"), *fields]), body, "1.1")
    )


def stored_item(store):
    return store.call("GetItem", TableName="things", Key=KEY)["Item"]


BODIES = {
    "gzip": ("gzip", gzip.compress(PUT), 200),
    "two members": ("GZIP", gzip.compress(PUT[:9]) + gzip.compress(PUT[9:]), 200),
    "deflate": ("deflate", zlib.compress(PUT), 200),
    "identity": ("identity", PUT, 200),
    "unknown coding": ("br", gzip.compress(PUT), 500),
    "not compressed": ("gzip", PUT, 500),
    "empty": ("deflate", b"", 500),
    "truncated": ("gzip", gzip.compress(PUT)[:-1], 500),
    "trailing data": ("gzip", gzip.compress(PUT) + b"junk", 500),
    "too many members": ("gzip", gzip.compress(b"") * 1000 + gzip.compress(PUT), 500),
    "too large": ("gzip", gzip.compress(PUT.ljust(REQUEST_BYTES_MAX + 1), 1), 413),
}


@pytest.mark.parametrize("name", BODIES)
def test_only_an_intact_compressed_request_is_executed(name):
    store = filled_store()
    coding, body, status = BODIES[name]
    assert send(store, "PutItem", body, content_encoding=coding).status == status
    assert stored_item(store) == (LARGE_ITEM if status == 200 else ITEM)
    assert store._api._decompressed_bodies.used_bytes == 0


def test_decompressed_requests_share_a_budget():
    store = filled_store()
    store._api._decompressed_bodies = BodyBudget(200_000)
    assert send(store, "PutItem", gzip.compress(PUT), content_encoding="gzip").status == 503
    assert send(store, "GetItem", gzip.compress(GET), content_encoding="gzip").status == 200


def test_mutated_compressed_bodies_get_a_dynamodb_error():
    store = filled_store()
    rng = random.Random(1)
    statuses = set()
    for _ in range(300):
        body = bytearray(gzip.compress(GET, mtime=0))
        at = rng.randrange(len(body))
        body[at : at + rng.randrange(3)] = rng.randbytes(rng.randrange(3))
        response = send(store, "GetItem", bytes(body), content_encoding="gzip")
        assert json.loads(response.body).keys() in ({"Item"}, {"__type", "message"})
        statuses.add(response.status)
    assert statuses == {200, 500}


@pytest.mark.parametrize(
    ("accepted", "coding"),
    [
        ("gzip", "gzip"),
        ("br, Deflate, gzip", "deflate"),
        ("deflate;q=0.2, gzip;q=0.3", "gzip"),
        ("gzip;q=0, *", "deflate"),
        ("gzip;q=nan", "gzip"),
        ("gzip;q=0", None),
        ("identity", None),
    ],
)
def test_large_responses_are_compressed_on_request(accepted, coding):
    store = filled_store()
    assert "content-encoding" not in dict(send(store, "GetItem", GET, accept_encoding=accepted).headers)
    send(store, "PutItem", PUT)
    response = send(store, "GetItem", GET, accept_encoding=accepted)
    headers = dict(response.headers)
    assert (headers.get("content-encoding"), headers["x-amz-crc32"]) == (coding, str(zlib.crc32(response.body)))
    decompress = {"gzip": gzip.decompress, "deflate": zlib.decompress, None: bytes}[coding]
    assert json.loads(decompress(response.body)) == {"Item": LARGE_ITEM}


@pytest.mark.parametrize("headers", [{"origin": "http://localhost:5173"}, {"sec_fetch_site": "same-origin"}])
def test_a_page_can_verify_the_checksum_of_a_large_response(headers):
    store = filled_store()
    send(store, "PutItem", PUT)
    response = send(store, "GetItem", GET, accept_encoding="gzip, deflate, br", **headers)
    assert json.loads(response.body) == {"Item": LARGE_ITEM}
    assert dict(response.headers)["x-amz-crc32"] == str(zlib.crc32(response.body))


def test_a_page_may_send_requests_and_read_results_and_errors():
    store = filled_store()
    origin = "http://localhost:5173"
    wanted = {"access_control_request_method": "POST", "access_control_request_headers": "authorization,x-amz-target"}
    preflight = send(store, "", b"", "OPTIONS", origin=origin, **wanted)
    assert dict(preflight.headers)["access-control-allow-headers"] == "authorization,x-amz-target"
    responses = [preflight, send(store, "GetItem", GET, origin=origin), send(store, "Scan", b"{}", origin=origin)]
    found = [(each.status, dict(each.headers)["access-control-allow-origin"]) for each in responses]
    assert found == [(200, "*"), (200, "*"), (400, "*")]
    assert "access-control-allow-origin" not in dict(send(store, "GetItem", GET).headers)


def test_tagging_returns_no_body():
    request = {"ResourceArn": "arn:aws:dynamodb:us-east-1:000000000000:table/things", "TagKeys": ["a"]}
    response = send(filled_store(), "UntagResource", json.dumps(request).encode())
    assert (response.status, response.body) == (200, b"")
