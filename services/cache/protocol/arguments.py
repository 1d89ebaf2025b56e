"""Parses command arguments as strictly as Redis does."""

import math
import re

from services.cache.protocol.reply import NOT_A_FLOAT, NOT_AN_INTEGER, CommandError

INTEGER_MIN = -(1 << 63)
INTEGER_MAX = (1 << 63) - 1

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT = re.compile(
    rb"[+-]?(?:[0-9]{1,400}(?:\.[0-9]{0,400})?|\.[0-9]{1,400})(?:e[+-]?[0-9]{1,5})?|[+-]?inf(?:inity)?", re.IGNORECASE
)
HEXADECIMAL = re.compile(rb"[+-]?0x[0-9a-f]{1,200}", re.IGNORECASE)


def decode_word(word: bytes) -> str:
    """Decodes UTF-8 for a message. The reply has any invalid bytes unchanged."""
    return word.decode("utf-8", "surrogateescape")


def parse_integer(argument: bytes | bytearray, refusal: str = NOT_AN_INTEGER) -> int:
    """Parses a canonical signed 64-bit integer: no spaces, plus sign or leading zeros. Raises CommandError."""
    if is_integer(argument):
        return int(argument)
    raise CommandError(refusal)


def is_integer(text: bytes | bytearray) -> bool:
    """Returns whether the text is a canonical signed 64-bit integer."""
    return _INTEGER.fullmatch(text) is not None and INTEGER_MIN <= int(text) <= INTEGER_MAX


def parse_float(argument: bytes | bytearray, refusal: str = NOT_A_FLOAT) -> float:
    """Parses a float. Accepts infinity but not NaN. Raises CommandError."""
    if len(argument) < 16 and argument.isdigit():
        return float(argument)
    if _FLOAT.fullmatch(argument) is not None:
        number = float(argument)
        if math.isfinite(number) or b"inf" in argument.lower():
            return number
    if HEXADECIMAL.fullmatch(argument) is not None:
        return float.fromhex(argument.decode())
    raise CommandError(refusal)


def parse_timeout_s(argument: bytes) -> float:
    """Parses the timeout in seconds of a blocking command; 0 means no timeout. Raises CommandError."""
    timeout_s = parse_float(argument, "ERR timeout is not a float or out of range")
    if timeout_s < 0:
        raise CommandError("ERR timeout is negative")
    if not timeout_s * 1000 < INTEGER_MAX:
        raise CommandError("ERR timeout is out of range")
    return timeout_s


def format_float(number: float) -> bytes:
    """Formats a float as Redis formats scores: the shortest text that round-trips."""
    if number.is_integer() and -1e17 < number < 1e17:
        return b"%d" % number if number or math.copysign(1, number) > 0 else b"-0"
    if math.isinf(number):
        return b"inf" if number > 0 else b"-inf"
    text = repr(number)
    mantissa, e, exponent = text.partition("e")
    return f"{mantissa.removesuffix('.0')}{e}{exponent}".encode()
