"""A blocking connection to a server that speaks Redis's protocol."""

import socket
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple
from urllib.parse import unquote_to_bytes, urlsplit

import hiredis

from plugin.errors import OperatorError

DEFAULT_PORT = 6379
TIMEOUT_S = 120.0
"""Seconds of silence after which the peer counts as dead. A live Redis sends newlines or pings regularly."""
RECEIVE_BYTES = 1 << 20
LINE_BYTES_MAX = 4096


class TlsFiles(NamedTuple):
    """Paths of PEM files. Without `key`, the certificate file contains the key."""

    ca: str | None = None
    certificate: str | None = None
    key: str | None = None


def encode_command(argv: Sequence[bytes]) -> bytes:
    """Encodes a command in RESP, the Redis wire protocol."""
    command: bytes = hiredis.pack_command(tuple(argv))  # type: ignore[arg-type]  # The stub allows one argument.
    return command


class Connection:
    """An authenticated connection to a Redis server. All methods raise OperatorError."""

    def __init__(self, url: str, tls: TlsFiles, role: str) -> None:
        """Creates a connection. `role` is the name of the server in error messages."""
        form = "redis[s]://[[USER]:PASSWORD@]HOST[:PORT], without a database"
        invalid = OperatorError(f"the URL of {role} must have the form {form}", code=2)
        try:
            parts = urlsplit(url)
            host = parts.hostname
            port = parts.port or DEFAULT_PORT
        except ValueError:
            raise invalid from None
        if not host or parts.scheme not in {"redis", "rediss"} or parts.path not in {"", "/", "/0"}:
            raise invalid
        self.name = f"{role} at {host}:{port}"
        self._replies = hiredis.Reader()
        with self._translate_errors():
            context = ssl.create_default_context(cafile=tls.ca) if parts.scheme == "rediss" else None
            if context is not None and tls.certificate:
                context.load_cert_chain(tls.certificate, tls.key)
            plain = socket.create_connection((host, port), TIMEOUT_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket = plain if context is None else context.wrap_socket(plain, server_hostname=host)
        if parts.password:
            try:
                self.execute(b"AUTH", *(unquote_to_bytes(part) for part in (parts.username, parts.password) if part))
            except OperatorError:
                self.close()
                raise

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, hiredis.ProtocolError) as error:
            raise OperatorError(f"the connection to {self.name} failed: {error}") from error

    def send(self, commands: Sequence[Sequence[bytes]]) -> None:
        with self._translate_errors():
            self._socket.sendall(b"".join(map(encode_command, commands)))

    def read_reply(self) -> Any:
        """Returns the next reply. An error reply is returned as an exception object."""
        with self._translate_errors():
            while (reply := self._replies.gets()) is False:
                self._replies.feed(self.receive())
        return reply

    def execute(self, *argv: bytes) -> Any:
        """Runs one command and returns its reply, which must not be an error."""
        self.send([argv])
        reply = self.read_reply()
        if isinstance(reply, Exception):
            raise OperatorError(f"{self.name} rejected {argv[0].decode()}: {reply}")
        return reply

    def info(self, section: bytes) -> dict[str, str]:
        lines = self.execute(b"INFO", section).decode(errors="replace").splitlines()
        return {name: value for name, colon, value in (line.partition(":") for line in lines) if colon}

    def receive(self, size_max: int = RECEIVE_BYTES) -> bytes:
        """Returns raw bytes from the socket, blocking until at least one arrives."""
        with self._translate_errors():
            data = self._socket.recv(size_max)
        if not data:
            raise OperatorError(f"{self.name} closed the connection")
        return data

    def receive_within(self, timeout_s: float) -> bytes:
        """Returns the next bytes from the socket, or b"" if none arrive within `timeout_s`."""
        with self._translate_errors():
            self._socket.settimeout(timeout_s)
            try:
                data = self._socket.recv(RECEIVE_BYTES)
            except TimeoutError:
                return b""
            finally:
                self._socket.settimeout(TIMEOUT_S)
        if not data:
            raise OperatorError(f"{self.name} closed the connection")
        return data

    def receive_line(self) -> bytes:
        """Returns the next raw line that is not empty, and reads nothing after it."""
        line = b""
        while not line.endswith(b"\n"):
            line = (line + self.receive(1)).lstrip()
            if len(line) > LINE_BYTES_MAX:
                raise OperatorError(f"{self.name} does not support Redis's replication protocol")
        return line.rstrip()

    def close(self) -> None:
        with suppress(OSError):
            self._socket.close()
