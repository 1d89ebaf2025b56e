import pytest
from hypothesis import given

from cluster.pb.orrery.rpctest.v1 import transcoding_pb2
from cluster.pb.orrery.rpctest.v1.transcoding_pb2 import Every
from net.rpc.transcoding.bindings import RouteTable
from net.rpc.transcoding.decoding import DecodeError
from net.rpc.transcoding.requests import RequestDecoder
from tests.unit.mutations import mutations_of

ROUTES = RouteTable(transcoding_pb2.DESCRIPTOR.services_by_name.values())
QUERIES = mutations_of(
    b"int32_value=2&numbers=1&numbers=2&colors=RED&wrapped=0",
    b"nested.camelCase=a+b%20c&bytes_value=_-8%3D&at=1970-01-01T00:00:09Z&double_value=-1.5e3",
)
BODIES = mutations_of(
    b'{"int32_value":1,"numbers":["1",2],"nested":{"bytesValue":"_-8=","at":"1970-01-01T00:00:09Z"}} {}',
    b'{"totals":{"a":1},"wrapped":0,"anything":{"@type":"type.googleapis.com/google.protobuf.Empty"}}',
)


@given(QUERIES, BODIES)
def test_any_query_and_any_body_are_messages_or_refused(query: bytes, body: bytes) -> None:
    reader = RequestDecoder()
    for method, path in (("GET", "/v1/whole"), ("POST", "/v1/whole"), ("POST", "/v1/count"), ("PUT", "/v1/parts/x")):
        found = ROUTES.find(method, path)
        assert found is not None
        try:
            messages = list(reader.decode_all(found, query.decode("latin-1"), body))
        except DecodeError:
            continue
        assert all(Every.FromString(message.SerializeToString()) == message for message in messages)


@pytest.mark.parametrize(
    ("method", "path", "query", "body", "error"),
    [
        ("POST", "/v1/whole", "", b'{"int32": 1}', "unknown field 'int32'"),
        ("POST", "/v1/whole", "", b'{"nested": {"Numbers": [1]}}', "unknown field 'Numbers'"),
        ("POST", "/v1/whole", "int32_value=1", b"", "no query parameters"),
        ("POST", "/v1/count", "", b'{} {"int32": 1} {}', "unknown field 'int32'"),
        ("POST", "/v1/count", "int32_value=1", b"{}", "no query parameters"),
        ("GET", "/v1/whole", "_=1", b"", "unknown query parameter '_'"),
        ("PUT", "/v1/parts/x", "int32=1", b"", "unknown query parameter 'int32'"),
    ],
)
def test_a_strict_decoder_rejects_what_would_be_ignored(method, path, query, body, error) -> None:
    found = ROUTES.find(method, path)
    assert list(RequestDecoder().decode_all(found, query, body))
    with pytest.raises(DecodeError, match=error):
        RequestDecoder(is_strict=True, checks_streams=True).decode_all(found, query, body)


def test_a_checked_stream_ignores_unknown_fields_but_not_an_invalid_message() -> None:
    decoder = RequestDecoder(checks_streams=True)
    found = ROUTES.find("POST", "/v1/count")
    assert list(decoder.decode_all(found, "", b'{} {"int32": 1}')) == [Every(), Every()]
    with pytest.raises(DecodeError):
        decoder.decode_all(found, "", b"{} {")
