"""The messages of the PostgreSQL protocol: their boundaries in a byte stream, and those that the proxy sends itself."""

import struct
import sys

from cluster.sql.dialect import Message

SSL_REQUEST, GSSENC_REQUEST, CANCEL_REQUEST = (b"\x04\xd2\x16" + bytes([code]) for code in (0x2F, 0x30, 0x2E))
"""The codes that replace the protocol version in a startup packet."""
QUERY, PARSE, BIND, EXECUTE, CLOSE, SYNC, FUNCTION_CALL, COPY_DONE, COPY_FAIL = CLIENT_KINDS = b"QPBECSFcf"
COMPLETE, EMPTY, SUSPENDED, ERROR_RESPONSE, READY, COPY_IN, PARAMETER = SERVER_KINDS = b"CIsEZGS"
HEAD_BYTES_MAX = 64 << 10
"""The number of bytes at the start of a message that the proxy examines. Its end may lie beyond the data."""

read_header = struct.Struct(">BI").unpack_from


class Framer:
    """Finds the messages of some types in one direction of a connection, after the startup packet."""

    def __init__(self, kinds: bytes) -> None:
        self._kinds = frozenset(kinds)
        self.held = b""
        self._remaining = 0
        """The number of bytes of the last message that have not arrived."""

    @property
    def is_between_messages(self) -> bool:
        return not (self.held or self._remaining)

    def split(self, data: bytes) -> tuple[bytes, list[Message]]:
        if self.held:
            data = self.held + data
            self.held = b""
        start = self._remaining
        size = len(data)
        kinds = self._kinds
        messages = []
        while start + 5 <= size:
            kind, length = read_header(data, start)
            end = start + 1 + length
            if length < 4:  # The receiver will reject the stream.
                end = sys.maxsize
            elif kind in kinds:
                if end > size and size - start < HEAD_BYTES_MAX:
                    break
                messages.append((kind, start, end))
            start = end
        if start < size:
            self.held = data[start:]
            data = data[:start]
            size = start
        self._remaining = start - size
        return data, messages


def encode_message(kind: bytes, body: bytes = b"") -> bytes:
    """Returns a message. A startup packet has an empty `kind`."""
    return kind + (len(body) + 4).to_bytes(4) + body


def encode_error(severity: str, sqlstate: str, text: str) -> bytes:
    """Returns an ErrorResponse."""
    return encode_message(b"E", f"S{severity}\0V{severity}\0C{sqlstate}\0M{text}\0\0".encode())


def startup_parameters(packet: bytes) -> dict[str, str]:
    """Returns the parameters of a StartupMessage, which is given without its length."""
    fields = packet[4:].decode(errors="replace").split("\0")
    return dict(zip(fields[::2], fields[1::2], strict=False))
