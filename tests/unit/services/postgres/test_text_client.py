"""The console's client against a server that sends prepared bytes."""

import asyncio
import random
import struct
from contextlib import closing
from unittest.mock import Mock

import pytest

from plugin.page_calls import Value
from plugin.query_results import CELL_BYTES_MAX, RESULT_BYTES_MAX, ROWS_MAX
from services.postgres.operations import text_client
from services.postgres.operations.text_client import Login, ServerError, TextClient
from services.postgres.proxy.messages import encode_error, encode_message

NONCE = "00" * 18
READY = encode_message(b"Z", b"I")
SUSPENDED = encode_message(b"s")


def authentication(code, data=b""):
    return encode_message(b"R", code.to_bytes(4) + data)


def scram(nonce=NONCE, iterations=1):
    challenge = f"r={nonce}server,s=c2FsdA==,i={iterations}"
    return authentication(10, b"SCRAM-SHA-256\0\0") + authentication(11, challenge.encode())


def columns(count):
    return encode_message(b"T", count.to_bytes(2) + (b"n\0" + struct.pack(">IhIhih", 0, 0, 25, -1, -1, 0)) * count)


def row(*cells):
    encoded = (b"\xff" * 4 if each is None else len(each).to_bytes(4) + each for each in cells)
    return encode_message(b"D", len(cells).to_bytes(2) + b"".join(encoded))


ADMITTED = authentication(0) + encode_message(b"K", bytes(8)) + READY
MD5_LOGIN = authentication(5, b"salt") + ADMITTED


@pytest.fixture
def execute(monkeypatch):
    """Returns a function that logs in and runs a statement, given everything that the server sends."""
    monkeypatch.setattr(text_client.secrets, "token_hex", lambda _: NONCE)

    async def run(data):
        async def open_connection(*_):
            reader = asyncio.StreamReader()
            reader.feed_data(data)
            reader.feed_eof()
            return reader, Mock(asyncio.StreamWriter)

        monkeypatch.setattr(asyncio, "open_connection", open_connection)
        with closing(TextClient("", 0)) as client:
            await client.connect(Login("ann", "password", "shop"), None, 1)
            return await client.execute("SELECT")

    return run


@pytest.mark.parametrize(
    ("login", "error"),
    [
        pytest.param(b"", "does not verify the password", id="trust"),
        pytest.param(READY, "does not verify the password", id="no authentication"),
        pytest.param(authentication(3), "does not verify the password", id="cleartext"),
        pytest.param(scram(), "does not verify the password", id="no signature"),
        pytest.param(scram() + authentication(12, b"v=AAAA"), "signature is wrong", id="wrong signature"),
        pytest.param(scram(nonce="other"), "wrong nonce", id="wrong nonce"),
        pytest.param(scram(iterations=10**9), "too many iterations", id="too many iterations"),
        pytest.param(scram(iterations=0), "malformed", id="no iterations"),
    ],
)
async def test_a_server_that_does_not_verify_the_password_is_rejected(execute, login, error):
    with pytest.raises(ConnectionError, match=error):
        await execute(login + ADMITTED + READY)


async def test_rows_and_values_are_cut_at_the_limits(execute):
    result = await execute(MD5_LOGIN + columns(2) + row(b"", None) * ROWS_MAX + SUSPENDED)
    assert (result.rows, result.is_cut) == ([[Value(b"", 0), None]] * ROWS_MAX, False)
    result = await execute(MD5_LOGIN + columns(0) + row() * (ROWS_MAX + 1) + SUSPENDED)
    assert (len(result.rows), result.is_cut) == (ROWS_MAX, True)
    large = bytes(CELL_BYTES_MAX + 1)
    result = await execute(MD5_LOGIN + columns(20) + row(*[large] * 20) * 3 + SUSPENDED)
    assert (result.rows, result.is_cut) == ([[Value.of(large, RESULT_BYTES_MAX // 20)] * 20], True)


@pytest.mark.parametrize(
    "message", [b"Z\0\0\0\0", row(b"a", b"b"), encode_message(b"D", b"\0\1\x7f\0\0\0"), encode_message(b"T", b"\0\1n")]
)
async def test_a_malformed_message_is_rejected(execute, message):
    with pytest.raises(ConnectionError, match="malformed"):
        await execute(MD5_LOGIN + columns(1) + message + READY)


@pytest.mark.slow
async def test_damaged_responses_raise_only_the_documented_errors(execute):
    rng = random.Random(58)
    outcomes = set()
    responses = (
        MD5_LOGIN + columns(2) + row(b"a", None) * 2 + encode_message(b"C", b"SELECT 2\0") + READY,
        MD5_LOGIN + encode_message(b"H", bytes(3)) + encode_message(b"d", b"1\n") + encode_message(b"c") + SUSPENDED,
        MD5_LOGIN + encode_message(b"N", b"SNOTICE\0Mtext\0\0") + encode_error("ERROR", "42601", "syntax") + READY,
        scram() + authentication(12, b"v=AAAA") + ADMITTED,
    )
    for _ in range(2000):
        data = bytearray(rng.choice(responses))
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(data))
            data[at : at + rng.choice((0, 1, 1, 1, 4))] = [rng.choice((0, 1, 255, rng.randrange(256)))]
        try:
            result = await execute(bytes(data))
        except (ServerError, ConnectionError, EOFError) as error:
            outcomes.add(type(error))
        else:
            outcomes.add(type(result))
            assert all(len(cell.data) == cell.size for cells in result.rows for cell in cells if cell)
    assert outcomes == {text_client.Result, ServerError, ConnectionError, asyncio.IncompleteReadError}
