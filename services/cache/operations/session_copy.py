"""Copies a Redis session in an application's interpreter. See `orrery.explore.pytest_plugin.isolation`."""

import _socket
import os


def copy_session(original: _socket.socket, copy: _socket.socket, user: str, password: str) -> None:
    """Copies the login, the database and the protocol version. It sends nothing on `original`."""
    if password:
        _call(copy, "AUTH", user or "default", password)
    clients = _call(copy, "CLIENT", "LIST").decode("latin-1")
    port = original.getsockname()[1]
    for line in clients.splitlines():
        fields = dict(field.split("=", 1) for field in line.split() if "=" in field)
        if fields.get("addr", "").endswith(f":{port}"):
            _call(copy, "SELECT", fields["db"])
            _call(copy, "HELLO", fields["resp"])


def _call(connection: _socket.socket, *words: str) -> bytes:
    """Returns a command's unparsed reply. The reply to a following ECHO marks its end."""
    marker = os.urandom(8).hex()
    connection.sendall(_encode(*words) + _encode("ECHO", marker))
    reply = b""
    while not reply.endswith(f"{marker}\r\n".encode()):
        part = connection.recv(1 << 16)
        if not part:
            raise ConnectionError("the server has closed the connection")
        reply += part
    return reply


def _encode(*words: str) -> bytes:
    arguments = [b"$%d\r\n%s\r\n" % (len(word.encode()), word.encode()) for word in words]
    return b"*%d\r\n" % len(words) + b"".join(arguments)
