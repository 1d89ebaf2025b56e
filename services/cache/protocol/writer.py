"""Writes replies in RESP2 and RESP3."""

from collections.abc import Callable, Mapping

from services.cache.protocol.arguments import format_float
from services.cache.protocol.reply import (
    CommandError,
    EncodedReply,
    MultiReply,
    NullArray,
    PairsReply,
    PushMessage,
    Reply,
    SetReply,
    VerbatimString,
)

OK = b"+OK\r\n"
NULL = {2: b"$-1\r\n", 3: b"_\r\n"}
NULL_ARRAY = {2: b"*-1\r\n", 3: b"_\r\n"}
LARGE_BYTES = 16 << 10
"""The size in bytes from which a bulk string is written as a separate buffer, so that it is not copied."""
_BULK_FORMATS = tuple(b"$%d\r\n%%b\r\n" % size for size in range(1024))
"""The format strings for short bulk strings, indexed by length, which saves formatting the length."""
_QUEUED = b"+QUEUED\r\n"
_LINE_ENDS = bytes.maketrans(b"\r\n", b"  ")


def encode_reply(reply: Reply, protocol: int) -> bytes:
    """Encodes a reply in RESP2 or RESP3."""
    if type(reply) is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if type(reply) is int:
        return b":%d\r\n" % reply
    if reply is None:
        return NULL[protocol]
    if reply == "OK":
        return OK
    parts: list[bytes] = []
    _write(reply, protocol, parts.append)
    return b"".join(parts)


def write_parts(reply: Reply, protocol: int, replies: list[bytes]) -> int:
    """Appends a reply to `replies` and returns its size. Large strings are appended by reference."""
    if reply is None or reply == "OK":
        replies.append(NULL[protocol] if reply is None else OK)
        return len(replies[-1])
    if reply == "QUEUED":
        replies.append(_QUEUED)
        return len(_QUEUED)
    parts: list[bytes] = []
    _write(reply, protocol, parts.append)
    replies += parts
    return sum(map(len, parts))


def encode_push(message: PushMessage, protocol: int) -> bytes:
    """Encodes a push message, caching the result per protocol version."""
    if protocol not in message.written:
        message.written[protocol] = encode_reply(message, protocol)
    return message.written[protocol]


def encode_error(error: CommandError) -> bytes:
    """Encodes an error reply."""
    return b"-%b\r\n" % str(error).encode("utf-8", "surrogateescape").translate(_LINE_ENDS)


def _write(reply: Reply, protocol: int, add: Callable[[bytes], None]) -> None:
    match reply:
        case str():
            add(b"+%b\r\n" % reply.encode("utf-8", "surrogateescape").translate(_LINE_ENDS))
        case EncodedReply():
            add(bytes(reply))
        case VerbatimString():
            if protocol == 2:
                add(b"$%d\r\n%b\r\n" % (len(reply), reply))
            else:
                add(b"=%d\r\ntxt:%b\r\n" % (len(b"txt:") + len(reply), reply))
        case bytes() | bytearray():
            add(b"$%d\r\n" % len(reply))
            add(bytes(reply))  # A later command may modify a bytearray.
            add(b"\r\n")
        case bool():
            if protocol == 2:
                add(b":%d\r\n" % reply)
            else:
                add(b"#t\r\n" if reply else b"#f\r\n")
        case int():
            add(b":%d\r\n" % reply)
        case float():
            text = format_float(reply)
            if protocol == 2:
                add(b"$%d\r\n%b\r\n" % (len(text), text))
            else:
                add(b",%b\r\n" % text)
        case None:
            add(NULL[protocol])
        case NullArray():
            add(NULL_ARRAY[protocol])
        case CommandError():
            add(encode_error(reply))
        case Mapping():
            if protocol == 2:
                add(b"*%d\r\n" % (2 * len(reply)))
            else:
                add(b"%%%d\r\n" % len(reply))
            for key, value in reply.items():
                _write(key, protocol, add)
                _write(value, protocol, add)
        case PairsReply():
            length = 2 * len(reply) if protocol == 2 else len(reply)  # RESP2 has one flat array.
            add(b"*%d\r\n" % length)
            for pair in reply:
                if protocol == 3:
                    add(b"*2\r\n")
                for part in pair:
                    if type(part) is bytes and len(part) < LARGE_BYTES:
                        add(b"$%d\r\n%b\r\n" % (len(part), part))
                    else:
                        _write(part, protocol, add)
        case MultiReply():
            for message in reply:
                _write(message, protocol, add)
        case _:
            if protocol == 2:
                sign = b"*"
            elif type(reply) is SetReply:
                sign = b"~"
            elif type(reply) is PushMessage:
                sign = b">"
            else:
                sign = b"*"
            add(b"%b%d\r\n" % (sign, len(reply)))
            for element in reply:
                if type(element) is not bytes:
                    _write(element, protocol, add)
                    continue
                size = len(element)
                if size < len(_BULK_FORMATS):
                    add(_BULK_FORMATS[size] % element)
                else:
                    add(b"$%d\r\n" % size)
                    add(element)
                    add(b"\r\n")
