"""Copies a PostgreSQL session in an application's interpreter. See `orrery.explore.pytest_plugin.isolation`."""

from __future__ import annotations

import _socket
import hashlib
import hmac
import json
import os
from base64 import b64decode, b64encode
from typing import Any, NamedTuple

_PROTOCOL_VERSION = 3 << 16
_SASL_REQUEST = (10).to_bytes(4, "big")
_SESSION_QUERY = b"""SELECT json_build_object(
    'database', current_database(),
    'has_writes', txid_current_if_assigned() IS NOT NULL,
    'isolation', current_setting('transaction_isolation'),
    'settings', (SELECT json_object_agg(name, setting) FROM pg_settings
                 WHERE source IN ('client', 'session') AND name !~ '^transaction_'),
    'statements', (SELECT json_agg(json_build_array(name, statement, parameter_types::oid[]))
                   FROM pg_prepared_statements WHERE NOT from_sql))"""
_BYTE_ENCODING = "latin-1"
"""An encoding that preserves the bytes of any client encoding."""


class _Response(NamedTuple):
    is_in_transaction: bool
    value: bytes
    """The only column of the last row, or empty."""


def copy_session(original: _socket.socket, copy: _socket.socket, user: str, password: str) -> None:
    """Copies the database, the settings, the prepared statements, and a transaction that has only read.

    `original` must be idle. Raises NotImplementedError if it has changes or row locks.
    """
    original.settimeout(copy.gettimeout())
    response = _query(original, _SESSION_QUERY)
    session = json.loads(response.value.decode(_BYTE_ENCODING))
    if session["has_writes"]:
        raise NotImplementedError("starts in a transaction that has uncommitted changes")
    parameters = {"user": user, "database": session["database"], **(session["settings"] or {})}
    _log_in(copy, parameters, password)
    for name, statement, type_ids in session["statements"] or ():
        types = b"".join(int(type_id).to_bytes(4, "big") for type_id in type_ids)
        _send(copy, b"P", _encode_strings(name, statement) + len(type_ids).to_bytes(2, "big") + types)
    _send(copy, b"S", b"")
    _read_response(copy)
    if response.is_in_transaction:
        _query(copy, f"BEGIN ISOLATION LEVEL {session['isolation']}".encode())


def _log_in(connection: _socket.socket, parameters: dict[str, Any], password: str) -> None:
    pairs = b"".join(_encode_strings(name, value) for name, value in parameters.items())
    _send(connection, b"", _PROTOCOL_VERSION.to_bytes(4, "big") + pairs + b"\0")
    _, request = _receive(connection)
    if request.startswith(_SASL_REQUEST):
        _exchange_scram(connection, password)
    _read_response(connection)


def _exchange_scram(connection: _socket.socket, password: str) -> None:
    """Runs the client's side of SCRAM-SHA-256 (RFC 5802), without channel binding."""
    client_first = b"n=,r=" + b64encode(os.urandom(18))
    initial_response = b"n,," + client_first
    _send(connection, b"p", b"SCRAM-SHA-256\0" + len(initial_response).to_bytes(4, "big") + initial_response)
    _, challenge = _receive(connection)
    server_first = challenge[4:]
    fields = dict(field.split(b"=", 1) for field in server_first.split(b","))
    salted_password = hashlib.pbkdf2_hmac("sha256", password.encode(), b64decode(fields[b"s"]), int(fields[b"i"]))
    client_key = hmac.digest(salted_password, b"Client Key", "sha256")
    client_final = b"c=biws,r=" + fields[b"r"]
    transcript = b",".join((client_first, server_first, client_final))
    signature = hmac.digest(hashlib.sha256(client_key).digest(), transcript, "sha256")
    proof = bytes(key_byte ^ signature_byte for key_byte, signature_byte in zip(client_key, signature))
    _send(connection, b"p", client_final + b",p=" + b64encode(proof))


def _query(connection: _socket.socket, statement: bytes) -> _Response:
    _send(connection, b"Q", statement + b"\0")
    return _read_response(connection)


def _read_response(connection: _socket.socket) -> _Response:
    """Reads up to ReadyForQuery. It ignores errors, such as that of a prepared statement whose table is gone."""
    value = b""
    while True:
        kind, body = _receive(connection)
        if kind == b"D":
            value = body[6:]  # The number of columns and the value's length come first.
        if kind == b"Z":
            return _Response(body != b"I", value)


def _encode_strings(*texts: str) -> bytes:
    return b"".join(text.encode(_BYTE_ENCODING) + b"\0" for text in texts)


def _send(connection: _socket.socket, kind: bytes, body: bytes) -> None:
    connection.sendall(kind + (len(body) + 4).to_bytes(4, "big") + body)


def _receive(connection: _socket.socket) -> tuple[bytes, bytes]:
    header = _receive_exactly(connection, 5)
    return header[:1], _receive_exactly(connection, int.from_bytes(header[1:], "big") - 4)


def _receive_exactly(connection: _socket.socket, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = connection.recv(size - len(data))
        if not part:
            raise ConnectionError("the server has closed the connection")
        data += part
    return data
