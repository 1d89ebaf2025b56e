"""Emulates addition of C `long double` values: 64 bits of precision, formatted with up to 17 decimal places."""

import re
from fractions import Fraction

from services.cache.protocol.arguments import HEXADECIMAL
from services.cache.protocol.reply import NOT_A_FLOAT, CommandError

_PRECISION_BITS = 64
_EXPONENT_MAX = 4200
"""The maximum decimal exponent. Python cannot format longer numbers; the C long double limit is 4932."""
_DECIMAL_PLACES = 17
_NUMBER = re.compile(
    rb"[+-]?(?:[0-9]{1,5000}(?:\.[0-9]{0,5000})?|\.[0-9]{1,5000})(?:e([+-]?[0-9]{1,9}))?", re.IGNORECASE
)
_INFINITE = re.compile(rb"[+-]?inf(?:inity)?", re.IGNORECASE)
_NAN_OR_INFINITY = "ERR increment would produce NaN or Infinity"


def add_long_doubles(value: bytes | bytearray, increment: bytes, refusal: str = NOT_A_FLOAT) -> bytes:
    """Returns the sum as INCRBYFLOAT formats it. Raises CommandError(`refusal`) if `value` is not a number."""
    value_text = _hexadecimal_to_decimal(bytes(value))
    increment_text = _hexadecimal_to_decimal(increment)
    if not _is_valid(value_text):
        raise CommandError(refusal)
    if not _is_valid(increment_text):
        raise CommandError(NOT_A_FLOAT)
    if _INFINITE.fullmatch(value_text) or _INFINITE.fullmatch(increment_text):
        raise CommandError(_NAN_OR_INFINITY)
    left = _round_to_long_double(Fraction(value_text.decode()))
    right = _round_to_long_double(Fraction(increment_text.decode()))
    total = _round_to_long_double(left + right)
    if abs(total) >= 10**_EXPONENT_MAX:
        raise CommandError(_NAN_OR_INFINITY)
    scaled = abs(round(total * 10**_DECIMAL_PLACES))
    digits = str(scaled).zfill(_DECIMAL_PLACES + 1)
    magnitude = f"{digits[:-_DECIMAL_PLACES]}.{digits[-_DECIMAL_PLACES:]}".rstrip("0").rstrip(".")
    sign = "-" if total < 0 and magnitude != "0" else ""
    return f"{sign}{magnitude}".encode()


def _hexadecimal_to_decimal(text: bytes) -> bytes:
    """Converts a hexadecimal integer to decimal, and returns any other text unchanged."""
    return b"%d" % int(text, 16) if HEXADECIMAL.fullmatch(text) else text


def _is_valid(text: bytes) -> bool:
    """Returns whether `text` is infinity, or a decimal number with a supported exponent."""
    number = _NUMBER.fullmatch(text)
    if number is None:
        return _INFINITE.fullmatch(text) is not None
    exponent = int(number[1] or 0)
    return abs(exponent) <= _EXPONENT_MAX


def _round_to_long_double(number: Fraction) -> Fraction:
    """Rounds to the nearest number with 64 bits of precision."""
    shift = abs(number.numerator).bit_length() - number.denominator.bit_length() - _PRECISION_BITS
    if abs(number) >= Fraction(2) ** (shift + _PRECISION_BITS):
        shift += 1
    last_bit = Fraction(2) ** shift
    return round(number / last_bit) * last_bit
