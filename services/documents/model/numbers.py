"""Decimal numbers with up to 38 significant digits. A number that does not fit is rejected, never rounded."""

import re
from decimal import Context, Decimal

from services.documents.model.errors import invalid

DIGITS_MAX = 38
EXPONENT_MAX = 125
EXPONENT_MIN = -130
_EXPONENT_DIGITS_MAX = 9
_NUMBER = re.compile(r"([+-]?)(?P<whole>[0-9]*)(?:\.(?P<fraction>[0-9]*))?(?:[eE]([+-]?)([0-9]+))?")
_CANONICAL_FRACTION = re.compile(r"-?(?:0|[1-9][0-9]*+)\.[0-9]*[1-9]")
_EXACT = Context(prec=EXPONENT_MAX - EXPONENT_MIN + 2 * DIGITS_MAX)
"""The precision at which the sum of any two valid numbers is exact."""
_COMPLEMENT = bytes.maketrans(b"0123456789", b"9876543210")


def _split(text: str) -> tuple[bool, str, int]:
    """Returns whether the number is negative, its significant digits, and the exponent of its first digit."""
    match = _NUMBER.fullmatch(text)
    if match is None or not (match["whole"] or match["fraction"]):
        raise invalid(f"The parameter cannot be converted to a numeric value: {text[:256]}")
    sign, whole, fraction, exponent_sign, exponent_digits = match.groups("")
    digits = (whole + fraction).lstrip("0")
    if not digits:
        return False, "", 0
    # Truncation keeps a huge exponent out of range without the cost of converting it.
    exponent_digits = exponent_digits.lstrip("0")[:_EXPONENT_DIGITS_MAX] or "0"
    shift = int(exponent_sign + exponent_digits)
    whole_digit_count = len(digits) - len(fraction)  # It is negative if zeros follow the point, as in 0.001.
    exponent = whole_digit_count - 1 + shift
    return sign == "-", digits.rstrip("0"), exponent


def normalize_number(text: str) -> str:
    """Returns the canonical form, which has no exponent and no redundant zeros."""
    if len(text) <= DIGITS_MAX:  # Most numbers are already canonical.
        if text.isdigit():
            has_leading_zero = text[0] == "0" and text != "0"
            if text.isascii() and not has_leading_zero:
                return text
        elif _CANONICAL_FRACTION.fullmatch(text):
            return text
    negative, digits, exponent = _split(text)
    if not digits:
        return "0"
    if len(digits) > DIGITS_MAX:
        raise invalid("Attempting to store more than 38 significant digits in a Number")
    if exponent > EXPONENT_MAX:
        raise invalid("Number overflow. Attempting to store a number with magnitude larger than supported range")
    if exponent < EXPONENT_MIN:
        raise invalid("Number underflow. Attempting to store a number with magnitude smaller than supported range")
    if exponent < 0:
        plain = "0." + "0" * (-exponent - 1) + digits
    elif len(digits) <= exponent + 1:
        plain = digits.ljust(exponent + 1, "0")
    else:
        plain = f"{digits[: exponent + 1]}.{digits[exponent + 1 :]}"
    return "-" + plain if negative else plain


def add_numbers(left: str, right: str, *, subtract: bool = False) -> str:
    """Returns the exact sum or difference of two canonical numbers."""
    operation = _EXACT.subtract if subtract else _EXACT.add
    return normalize_number(str(operation(Decimal(left), Decimal(right))))


def number_size(number: str) -> int:
    """Returns the bytes that a canonical number counts toward the size of an item."""
    significant_digits = len(number.replace(".", "").strip("-0"))
    size = 1 + (significant_digits + 1) // 2
    return size + 1 if number[0] == "-" else size


def encode_number(number: str) -> bytes:
    """Returns a prefix-free encoding of a canonical number whose byte order is the numeric order.

    | number | encoding |
    |---|---|
    | negative | 0x01, EXPONENT_MAX minus the exponent, the nines' complement of the digits, 0xFF |
    | zero | 0x02 |
    | positive | 0x03, the exponent minus EXPONENT_MIN, the digits, 0x00 |
    """
    if number.isdigit() and number != "0":  # A positive integer needs no parsing.
        exponent = len(number) - 1
        return b"\x03%c%b\x00" % (exponent - EXPONENT_MIN, number.rstrip("0").encode())
    negative, digits, exponent = _split(number)
    if not digits:
        return b"\x02"
    if negative:
        return bytes((1, EXPONENT_MAX - exponent)) + digits.encode().translate(_COMPLEMENT) + b"\xff"
    return bytes((3, exponent - EXPONENT_MIN)) + digits.encode() + b"\x00"
