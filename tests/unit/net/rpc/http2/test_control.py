"""Control frames: each violation gets the correct error code, and floods close the connection."""

import pytest

from net.rpc.http2 import (
    Connection,
    FloodLimiter,
    Http2ErrorCode,
    Http2Limits,
    LocalProtocolError,
    TokenBucketLimit,
    frames,
)
from net.rpc.http2.events import GoAwayReceived, PingAcknowledged, SettingsReceived, StreamEnded
from tests.unit.net.rpc.http2.wire import (
    REQUEST,
    RESPONSE,
    TRAILERS,
    assert_ends_the_connection,
    assert_resets_the_stream,
    connection_error_code,
    exchange,
    flood,
    frame,
    headers,
    pair,
    server,
    stream_of,
    take_frames,
)

# ---- violations, each with its code (RFC 9113)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (frame(frames.RST_STREAM, 0, 1, b"\0\0\0\0"), Http2ErrorCode.PROTOCOL_ERROR),
        (headers(1) + frame(frames.RST_STREAM, 0, 1, b"\0\0\0"), Http2ErrorCode.FRAME_SIZE_ERROR),
        (frame(frames.SETTINGS, 0, 1), Http2ErrorCode.PROTOCOL_ERROR),
        (frame(frames.SETTINGS, 0, 0, b"12345"), Http2ErrorCode.FRAME_SIZE_ERROR),
        (frame(frames.SETTINGS, 1, 0, b"123456"), Http2ErrorCode.FRAME_SIZE_ERROR),
        (frames.settings_frame({2: 2}), Http2ErrorCode.PROTOCOL_ERROR),
        (frames.settings_frame({4: 1 << 31}), Http2ErrorCode.FLOW_CONTROL_ERROR),
        (frames.settings_frame({5: 16_383}), Http2ErrorCode.PROTOCOL_ERROR),
        (frame(frames.PUSH_PROMISE, 4, 1, b"\0\0\0\2"), Http2ErrorCode.PROTOCOL_ERROR),
        (frame(frames.PING, 0, 0, b"1234567"), Http2ErrorCode.FRAME_SIZE_ERROR),
        (frame(frames.PING, 0, 1, b"12345678"), Http2ErrorCode.PROTOCOL_ERROR),
        (frame(frames.GOAWAY, 0, 1, b"\0" * 8), Http2ErrorCode.PROTOCOL_ERROR),
        (frame(frames.GOAWAY, 0, 0, b"\0" * 7), Http2ErrorCode.FRAME_SIZE_ERROR),
        (frame(frames.WINDOW_UPDATE, 0, 0, b"\0" * 4), Http2ErrorCode.PROTOCOL_ERROR),
        (frame(frames.WINDOW_UPDATE, 0, 0, b"\x7f\xff\xff\xff"), Http2ErrorCode.FLOW_CONTROL_ERROR),
        (frame(frames.WINDOW_UPDATE, 0, 0, b"\0\0\1"), Http2ErrorCode.FRAME_SIZE_ERROR),
        (frame(frames.WINDOW_UPDATE, 0, 1, b"\0\0\0\1"), Http2ErrorCode.PROTOCOL_ERROR),
    ],
)
def test_connection_errors_send_correct_goaway_code(data: bytes, code: Http2ErrorCode) -> None:
    assert_ends_the_connection(data, code)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (headers(1) + frame(frames.WINDOW_UPDATE, 0, 1, b"\0" * 4), Http2ErrorCode.PROTOCOL_ERROR),
        (headers(1) + frame(frames.WINDOW_UPDATE, 0, 1, b"\x7f\xff\xff\xff"), Http2ErrorCode.FLOW_CONTROL_ERROR),
        (frame(frames.PRIORITY, 0, 1, b"\0\0\0\1\0"), Http2ErrorCode.PROTOCOL_ERROR),
        (headers(1) + frame(frames.PRIORITY, 0, 1, b"\0\0\0"), Http2ErrorCode.FRAME_SIZE_ERROR),
    ],
)
def test_stream_errors_reset_only_the_stream(data: bytes, code: Http2ErrorCode) -> None:
    assert_resets_the_stream(data, code)


# ---- floods: each closes the connection, and memory stays bounded


@pytest.mark.parametrize(
    "unit",
    [
        frames.settings_frame({}),
        frames.settings_frame({4: 70_000}),
        frames.ping_frame(b"12345678", acknowledge=False),
        frame(frames.PRIORITY, 0, 1, b"\0\0\0\3\0"),
        frame(99, 0, 0, b"what"),
        frame(frames.SETTINGS, frames.ACK, 0),
        frames.window_update_frame(0, 1),
    ],
)
def test_control_frame_flood_closes_connection(unit: bytes) -> None:
    assert flood(server(), unit, 20_000) is Http2ErrorCode.ENHANCE_YOUR_CALM


def test_completed_calls_replenish_ping_allowance() -> None:
    """grpcio sends two window updates per response, and grpc-go pings after each burst. Neither is a flood."""
    connection = server(Http2Limits(idle_work=TokenBucketLimit(burst=10, rate_per_s=0.0)))
    number = 1
    for _ in range(200):
        stream = stream_of(connection.receive(headers(number, ends=True), 0.0))
        connection.send_complete_response(stream, RESPONSE, b"", b"data", TRAILERS)
        nothing = frames.ping_frame(b"12345678", acknowledge=False) + 2 * frames.window_update_frame(0, 9)
        assert connection_error_code(connection.receive(nothing, 0.0)) is None
        number += 2


def test_sent_data_replenishes_window_update_allowance() -> None:
    """With 100,000 watches on one stream, a frame carries hundreds of responses, and each gets its own
    window update.
    """
    connection = server(Http2Limits(stream_window_bytes=1 << 20))
    connection.receive(frames.settings_frame({4: 1 << 22}) + frames.window_update_frame(0, 1 << 22), 0.0)
    stream = stream_of(connection.receive(headers(1), 0.0))
    connection.send_headers(stream, RESPONSE)
    count = 50_000
    size = 45
    connection.send_data(stream, bytes(count * size))
    while connection.take_output():
        connection.produce_more_output()
    update = frames.window_update_frame(1, size) + frames.window_update_frame(0, size)
    assert connection_error_code(connection.receive(update * count, 0.0)) is None
    assert flood(connection, update, 300_000) is Http2ErrorCode.ENHANCE_YOUR_CALM


def test_reset_after_complete_response_is_not_counted() -> None:
    connection = server(Http2Limits(resets=TokenBucketLimit(burst=5, rate_per_s=0.0), resets_early=False))
    reset = frames.reset_frame
    for number in range(1, 99, 2):
        stream = stream_of(connection.receive(headers(number), 0.0))
        connection.send_headers(stream, RESPONSE, ends=True)
        assert not stream.closed
        assert connection_error_code(connection.receive(reset(number, Http2ErrorCode.NO_ERROR), 0.0)) is None
    assert not connection.streams
    unanswered = b"".join(headers(number) + reset(number, Http2ErrorCode.CANCEL) for number in range(99, 199, 2))
    assert connection_error_code(connection.receive(unanswered, 0.0)) is Http2ErrorCode.ENHANCE_YOUR_CALM


def test_cancelling_many_watches_is_not_a_flood() -> None:
    """jetcd opens one stream per watch, and cancels all of them when it is closed."""
    connection = server()
    streams = [stream_of(connection.receive(headers(number), 0.0)) for number in range(1, 10_000, 2)]
    for stream in streams:
        connection.send_headers(stream, RESPONSE)
        connection.send_data(stream, b"created")
    cancelled = b"".join(frames.reset_frame(stream.id, Http2ErrorCode.CANCEL) for stream in streams)
    assert connection_error_code(connection.receive(cancelled, 0.0)) is None
    assert not connection.streams


def test_cancelling_long_pending_calls_is_not_a_flood() -> None:
    connection = server()
    numbers = range(1, 10_000, 2)
    connection.receive(b"".join(map(headers, numbers)), 0.0)
    given_up = b"".join(frames.reset_frame(number, Http2ErrorCode.CANCEL) for number in numbers)
    assert connection_error_code(connection.receive(given_up, 5.0)) is None
    assert not connection.streams


def test_connections_of_one_address_share_an_allowance_for_resets() -> None:
    """Reconnecting must not renew the allowance. A connection with completed calls does not depend on it."""
    shared = FloodLimiter(TokenBucketLimit(burst=100, rate_per_s=0.0), "resets")

    def busy() -> Connection:
        connection = server()
        connection.address_reset_limiter = shared
        for number in range(1, 400, 2):
            connection.send_complete_response(
                stream_of(connection.receive(headers(number, ends=True), 0.0)), RESPONSE, b"", b"data", TRAILERS
            )
        return connection

    proxy = busy()
    resets = 0
    for _ in range(20):
        connection = server()
        connection.address_reset_limiter = shared
        for number in range(1, 400, 2):
            if connection_error_code(
                connection.receive(headers(number) + frames.reset_frame(number, Http2ErrorCode.CANCEL), 0.0)
            ):
                break
            resets += 1
    assert resets == 100
    for number in range(401, 800, 2):
        assert (
            connection_error_code(
                proxy.receive(headers(number) + frames.reset_frame(number, Http2ErrorCode.CANCEL), 0.0)
            )
            is None
        )


def test_rapid_reset() -> None:
    connection = server()
    number = 1
    for _ in range(5_000):
        events = connection.receive(headers(number) + frames.reset_frame(number, Http2ErrorCode.CANCEL), 0.0)
        connection.take_output()
        assert len(connection.streams) <= 1
        if connection_error_code(events) is not None:
            assert connection_error_code(events) is Http2ErrorCode.ENHANCE_YOUR_CALM
            return
        number += 2
    pytest.fail("rapid resets were not noticed")


def test_provoked_resets_count_toward_flood_limit() -> None:
    """MadeYouReset: the peer provokes the server into resetting its streams."""
    connection = server()
    number = 1
    for _ in range(5_000):
        events = connection.receive(headers(number) + frame(frames.WINDOW_UPDATE, 0, number, b"\0" * 4), 0.0)
        connection.take_output()
        if connection_error_code(events) is not None:
            assert connection_error_code(events) is Http2ErrorCode.ENHANCE_YOUR_CALM
            return
        number += 2
    pytest.fail("provoked resets were not noticed")


def test_unread_ping_acks_close_connection() -> None:
    connection = server()
    connection.pause_sending()
    code = None
    for _ in range(2_000):
        code = code or connection_error_code(connection.receive(frames.ping_frame(b"12345678", acknowledge=False), 0.0))
    assert code is Http2ErrorCode.ENHANCE_YOUR_CALM
    assert sum(map(len, connection.out)) < 100_000


# ---- effects of control frames


def test_settings_are_acknowledged_and_reported() -> None:
    connection = server()
    events = connection.receive(frames.settings_frame({3: 7, 99: 1}), 0.0)
    assert [type(event) for event in events] == [SettingsReceived]
    assert connection.peer.streams_max == 7
    assert connection.take_output() == frames.SETTINGS_ACK


def test_ping_is_acknowledged() -> None:
    client, peer = pair()
    client.ping(b"12345678")
    events, _ = exchange(client, peer)
    assert [event.opaque for event in events if isinstance(event, PingAcknowledged)] == [b"12345678"]


def test_bandwidth_ping_ack_waits_for_data_or_timeout() -> None:
    connection = server()
    ping = frames.ping_frame(frames.BANDWIDTH_PING, acknowledge=False)
    answer = (frames.PING, frames.ACK, 0, frames.BANDWIDTH_PING)
    stream = stream_of(connection.receive(headers(1) + ping, 0.0))
    connection.send_data(stream, b"small")
    assert take_frames(connection) == [(frames.DATA, 0, 1, b"small")]
    connection.send_data(stream, b"x" * 16_384)
    assert answer in take_frames(connection)
    connection.receive(ping, 1.0)
    connection.receive(b"", 11.0)
    connection.send_data(stream, b"small")
    assert answer in take_frames(connection)
    connection.receive(2 * ping, 12.0)
    assert take_frames(connection) == [answer], "one alone can wait"


def test_goaway_marks_later_streams_unprocessed() -> None:
    client, _ = pair()
    streams = [client.open_stream(REQUEST, ends=True) for _ in range(3)]
    events = client.receive(frames.goaway_frame(1, 0, b"bye"), 0.0)
    ended = [event for event in events if isinstance(event, StreamEnded)]
    assert [event.stream for event in ended] == streams[1:]
    assert all(event.unprocessed for event in ended)
    assert isinstance(events[-1], GoAwayReceived)
    assert not client.can_open_stream
    with pytest.raises(LocalProtocolError):
        client.open_stream(REQUEST)
