"""Converts between replies and Lua values, by the rules of Redis's Lua API."""

import math
from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import Any

from services.cache.protocol.arguments import decode_word, format_float
from services.cache.protocol.reply import (
    CommandError,
    EncodedReply,
    NullArray,
    PairsReply,
    Reply,
    SetReply,
    VerbatimString,
)
from services.cache.protocol.writer import encode_reply

_SPACES = bytes.maketrans(b"\r\n", b"  ")


def encode_message(text: str) -> bytes:
    """Encodes a script's message as UTF-8, restoring any invalid bytes that were kept as surrogate escapes."""
    return text.encode("utf-8", "surrogateescape")


def to_command_argument(value: bytes | float) -> bytes:
    """Converts a Lua string or number to a command argument."""
    if isinstance(value, bytes):
        return value
    if type(value) is int and abs(value) <= 1 << 62:
        return b"%d" % value
    return format_float(float(value))


def to_lua(reply: Any, protocol: int, table: Callable[[Any], Any]) -> Any:
    """Converts a command's reply to a Lua value. `table` creates a Lua table from a list or a dict.

    The result contains only native Lua values: lupa would wrap any other Python object and expose it to the script.
    """
    is_resp3 = protocol == 3
    match reply:
        case str():
            return table({b"ok": encode_message(reply)})
        case None | NullArray():
            return None if is_resp3 else False
        case bool():
            return reply if is_resp3 else int(reply)
        case int():
            return float(reply)
        case VerbatimString() if is_resp3:
            return table({b"verbatim_string": table({b"format": b"txt", b"string": bytes(reply)})})
        case bytes() | bytearray():
            return bytes(reply)
        case float():
            return table({b"double": float(reply)}) if is_resp3 else format_float(reply)
        case CommandError():
            return table({b"err": encode_message(str(reply))})
        case Mapping() if is_resp3:
            pairs = {to_lua(key, 3, table): to_lua(value, 3, table) for key, value in reply.items()}
            return table({b"map": table(pairs)})
        case Mapping():
            reply = [part for pair in reply.items() for part in pair]
        case PairsReply() if not is_resp3:
            reply = [part for pair in reply for part in pair]
        case SetReply() if is_resp3:
            return table({b"set": table({to_lua(member, 3, table): True for member in reply})})
    elements = [element if type(element) is bytes else to_lua(element, protocol, table) for element in reply]
    return table(elements)


def reply_from_tokens(tokens: Iterator[Any], script_protocol: int, client_protocol: int) -> Reply:
    """Builds a reply from the flat token list into which `replies.lua` serializes a script's result."""

    def read_reply() -> Reply:
        token = next(tokens)
        if type(token) is bytes or type(token) is int:
            return token
        if type(token) is bool:
            if script_protocol == 3:
                return token
            return 1 if token else None
        if token.is_integer():  # lupa passes integers near the 64-bit limits as floats.
            return int(token)
        match next(tokens):
            case b"array":
                return [read_reply() for _ in range(next(tokens))]
            case b"strings":
                return list(islice(tokens, next(tokens)))
            case b"set":
                return SetReply([read_reply() for _ in range(next(tokens))])
            case b"map":
                pairs = [(read_reply(), read_reply()) for _ in range(next(tokens))]
                return _build_map_reply(pairs, client_protocol)
            case tag:
                return _read_scalar(tag, tokens, client_protocol)

    return read_reply()


def _read_scalar(tag: bytes, fields: Iterator[Any], protocol: int) -> Reply:
    match tag:
        case b"ok":
            return _decode_c_string(next(fields))
        case b"err":
            message = _decode_c_string(next(fields))
            error = CommandError(message.rstrip("\r\n"))
            error.is_counted = next(fields)
            return error
        case b"double":
            number = float(next(fields))
            is_negative = next(fields)  # lupa converts -0.0 to the integer 0.
            return math.copysign(number, -1) if is_negative else number
        case b"big_number":
            digits: bytes = next(fields).translate(_SPACES)
            return EncodedReply(b"(%b\r\n" % digits) if protocol == 3 else digits
        case b"verbatim_string":
            kind = next(fields)[:3].ljust(3)
            text = next(fields)
            if protocol != 3:
                return bytes(text)
            content = b"%b:%b" % (kind, text)
            return EncodedReply(b"=%d\r\n%b\r\n" % (len(content), content))
    return None


def _decode_c_string(data: bytes) -> str:
    """Decodes the bytes before the first zero byte, where Redis ends a status or an error."""
    text, _, _ = data.partition(b"\0")
    return decode_word(text)


def _build_map_reply(pairs: list[tuple[Reply, Reply]], protocol: int) -> Reply:
    """Returns a map reply. Keys other than strings may be unhashable or equal, so such a map is serialized here."""
    by_string = {key: value for key, value in pairs if type(key) is bytes}
    if len(by_string) == len(pairs):
        return by_string
    keys_and_values = [part for pair in pairs for part in pair]
    if protocol == 2:
        return keys_and_values
    header = b"%%%d\r\n" % len(pairs)
    body = b"".join(encode_reply(part, 3) for part in keys_and_values)
    return EncodedReply(header + body)
