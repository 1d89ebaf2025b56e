"""A blocking RESP client that keeps the type of every reply."""

import socket
from collections.abc import Sequence
from typing import Any

Reply = tuple[str, Any]
"""The RESP type character, and the bytes or the list of elements. A null has None; a map has a list of pairs."""


class Connection:
    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        self._socket = socket.create_connection((host, int(port)), timeout=60)
        self._file = self._socket.makefile("rb")

    def __call__(self, *argv: str | bytes | int) -> Any:
        """Runs a command that must succeed, and returns the content of its reply."""
        [(kind, content)] = self.pipeline([[word if type(word) is bytes else str(word).encode() for word in argv]])
        assert kind != "-", (argv, content)
        return content

    def pipeline(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        replies = []
        for start in range(0, len(commands), 100):
            batch = commands[start : start + 100]
            self._socket.sendall(b"".join(map(_encode, batch)))
            replies += [self._read() for _ in batch]
        return replies

    def close(self) -> None:
        self._file.close()
        self._socket.close()

    def _read(self) -> Reply:
        line = self._file.readline()
        if not line:
            raise ConnectionError("the server closed the connection")
        kind = chr(line[0])
        text = line[1:-2]
        if kind not in "$=*~%":
            return kind, text
        if text == b"-1":
            return kind, None
        if kind in "$=":
            return kind, self._file.read(int(text) + 2)[:-2]
        if kind == "%":
            return kind, [("*", [self._read(), self._read()]) for _ in range(int(text))]
        return kind, [self._read() for _ in range(int(text))]


def _encode(argv: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(argv) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in argv)
