"""Converts a JSON value to a column's type, by the rules of the extended decoding.

A conversion that would change the value raises ValueError. The exceptions are inherent in the types: a double is the
nearest one, and a time has whole microseconds.
"""

import math
import re
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from typing import Any

import msgspec
from msgspec import Raw, Struct

from services.tables.mirror.columns import Column
from services.tables.mirror.envelopes import JSON_TYPE, ConnectSchema

DIGITS_MAX = 1000
"""The limit on the length of a number, and on its exponent and scale."""
INFERRED_S_MIN = 946_684_800
INFERRED_S_MAX = 4_102_444_800
"""The years 2000 to 2099. With `Column.infers_unit`, a number has the one unit that puts it in this range."""
_DAY_US = 86_400_000_000
_UNIT_US: dict[str, int | Decimal] = {"s": 1_000_000, "ms": 1000, "us": 1, "ns": Decimal("0.001")}
_CONNECT = "org.apache.kafka.connect.data."
_DEBEZIUM = "io.debezium.time."
_INSTANT_UNITS_US = {
    **dict.fromkeys((f"{_CONNECT}Date", f"{_DEBEZIUM}Date"), _DAY_US),
    **dict.fromkeys((f"{_CONNECT}Timestamp", f"{_DEBEZIUM}Timestamp"), _UNIT_US["ms"]),
    f"{_DEBEZIUM}MicroTimestamp": _UNIT_US["us"],
    f"{_DEBEZIUM}NanoTimestamp": _UNIT_US["ns"],
}
_TIME_UNITS_US = {
    **dict.fromkeys((f"{_CONNECT}Time", f"{_DEBEZIUM}Time"), _UNIT_US["ms"]),
    f"{_DEBEZIUM}MicroTime": _UNIT_US["us"],
    f"{_DEBEZIUM}NanoTime": _UNIT_US["ns"],
}
_DECIMAL_TYPE = f"{_CONNECT}Decimal"
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_CLOCK = r"[0-9]{2}:[0-9]{2}(?::[0-9]{2}(?:[.,][0-9]{1,9})?)?(?:Z|[+-][0-9]{2}(?::?[0-5][0-9])?)?"
_TIME = re.compile(_CLOCK)
_INSTANT = re.compile(rf"[0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}}(?:[T ]{_CLOCK})?")
"""The accepted forms of ISO 8601. Python's parser would also take a string of digits for a date."""
_NON_FINITE = {"NaN": math.nan, "Infinity": math.inf, "-Infinity": -math.inf}
_EXACT = Context(prec=3 * DIGITS_MAX, traps=[Inexact, InvalidOperation])
_decode_scalar = msgspec.json.Decoder(float_hook=Decimal).decode


class _ScaledDecimal(Struct, forbid_unknown_fields=True):
    """A decimal with its own scale, which Debezium names VariableScaleDecimal."""

    scale: int
    value: str


def convert_cell(raw: Raw, column: Column, schema: ConnectSchema, *, is_change_event: bool) -> Any:
    """Returns the Python value for a column. Raises ValueError, ArithmeticError or one of DECODE_ERRORS."""
    first = memoryview(raw)[0]  # The first byte of a JSON value determines its type.
    if first == ord("n"):  # null
        return None
    if column.kind == "json":
        is_document = schema.name == JSON_TYPE and first == ord('"')
        return _decode_scalar(raw) if is_document else str(memoryview(raw), "utf-8")
    if first in b"[{":
        try:
            scaled = msgspec.json.decode(raw, type=_ScaledDecimal)
        except msgspec.ValidationError:
            raise ValueError(f"expected {column.kind}, not an array or an object") from None
        value = _decode_decimal(scaled.value, scaled.scale)
    else:
        value = _decode_scalar(raw)
        if not isinstance(value, str):
            if column.kind == "string" and schema.name != _DECIMAL_TYPE:
                raise ValueError("expected a string")
        elif schema.name == _DECIMAL_TYPE:
            value = _decode_decimal(value, int(schema.parameters.get("scale", "")))
        elif not schema.type:
            # Without a schema, only the declaration can state how a string encodes a number.
            if column.encoding == "base64":
                value = _decode_decimal(value, column.scale)
            elif is_change_event and not column.encoding and column.kind in _NUMBER_KINDS:
                _reject_ambiguous_number(value)
    return _CONVERSIONS[column.kind](value, column, schema)


def _decode_decimal(text: str, scale: int) -> Decimal:
    """Decodes Kafka Connect's Base64 of the unscaled value, in big-endian two's complement."""
    if not 0 < len(text) <= DIGITS_MAX or abs(scale) > DIGITS_MAX:
        raise ValueError("the decimal is empty or has too many digits")
    unscaled = int.from_bytes(b64decode(text, validate=True), signed=True)
    return Decimal(unscaled).scaleb(-scale, _EXACT)


def _reject_ambiguous_number(text: str) -> None:
    """Raises ValueError if a string is valid in both of Debezium's encodings of decimals, as `1234` is."""
    may_be_base64 = len(text) % 4 == 0 and text.replace("+", "").isalnum()
    if may_be_base64 and _NUMBER.fullmatch(text):
        raise ValueError("the string can be a number or Base64; declare decimal(P,S)/text or decimal(P,S)/base64")


def _to_number(value: object, expected: str) -> Decimal:
    is_text = isinstance(value, str) and len(value) <= DIGITS_MAX and _NUMBER.fullmatch(value)
    if not is_text and type(value) not in (int, Decimal):
        raise ValueError(f"expected {expected}")
    number = Decimal(value)  # type: ignore[arg-type]
    if abs(number.adjusted()) > DIGITS_MAX or len(number.as_tuple().digits) > DIGITS_MAX:
        raise ValueError("the number has too many digits")
    return number


def _to_boolean(value: object, _: Column, __: ConnectSchema) -> bool:
    if not isinstance(value, bool) and value not in ("true", "false"):
        raise ValueError("expected a boolean")
    return value in (True, "true")


def _to_integer(value: Any, column: Column, _: ConnectSchema) -> int:
    number = value if type(value) is int else _to_number(value, "an integer")
    limit = 1 << _INTEGER_BITS[column.kind]
    if not -limit <= number < limit or number != int(number):
        raise ValueError(f"the number is not an integer in the range of {column.kind}")
    return int(number)


def _to_double(value: object, _: Column, __: ConnectSchema) -> float:
    if isinstance(value, str) and value in _NON_FINITE:
        return _NON_FINITE[value]
    number = float(_to_number(value, "a number"))
    if math.isinf(number):
        raise ValueError("the number is outside the range of double")
    return number


def _to_decimal(value: object, column: Column, _: ConnectSchema) -> Decimal:
    number = _to_number(value, "a number; for Kafka Connect's Base64 without a schema, declare decimal(P,S)/base64")
    with suppress(Inexact):
        scaled = number.quantize(Decimal(1).scaleb(-column.scale), context=_EXACT)
        if len(scaled.as_tuple().digits) <= column.precision:
            return scaled
    raise ValueError(f"the number does not fit {column.iceberg_type}")


def _to_string(value: object, _: Column, __: ConnectSchema) -> str:
    return value if isinstance(value, str) else f"{_to_number(value, 'a string'):f}"


def _to_binary(value: object, _: Column, schema: ConnectSchema) -> bytes:
    # Debezium can send bytes as a hexadecimal string, which is often valid Base64.
    if not isinstance(value, str) or schema.type not in ("", "bytes"):
        raise ValueError("expected bytes in Base64")
    return b64decode(value, validate=True)


def _find_unit(column: Column, schema: ConnectSchema, units_us: dict[str, int | Decimal]) -> int | Decimal | None:
    """Returns the microseconds in a number's unit. The record's schema overrides the declaration."""
    if not schema.name:
        return _UNIT_US.get(column.encoding)
    if schema.name not in units_us:
        raise ValueError(f"expected {column.kind}, not {schema.name[:80]}")
    return units_us[schema.name]


def _to_instant(value: object, column: Column, schema: ConnectSchema) -> datetime:
    """Returns a time in UTC, which is also the zone of a time without an offset."""
    try:
        if isinstance(value, str):
            is_number = column.encoding and _NUMBER.fullmatch(value)  # A number in a string needs a declared unit.
            if not is_number:
                parsed = _parse_instant(value)
                return parsed.astimezone(UTC) if parsed.tzinfo else parsed.replace(tzinfo=UTC)
        number = _to_number(value, "a time")
        unit_us = _find_unit(column, schema, _INSTANT_UNITS_US) or _infer_unit(number, column)
        epoch_us = round(_EXACT.multiply(number, unit_us))
        return _EPOCH + timedelta(microseconds=epoch_us)
    except OverflowError:
        raise ValueError("the time is outside the years 1 to 9999") from None


def _parse_instant(text: str) -> datetime:
    with suppress(msgspec.ValidationError):
        return msgspec.convert(text, datetime)
    if not _INSTANT.fullmatch(text):
        raise ValueError("expected a time in ISO 8601 format")
    return datetime.fromisoformat(text)


def _infer_unit(number: Decimal, column: Column) -> int | Decimal:
    if column.kind == "date":
        return _DAY_US
    if not number:  # Zero is the same time in every unit.
        return _UNIT_US["s"]
    if column.infers_unit:
        for unit_us in _UNIT_US.values():
            epoch_us = _EXACT.multiply(number, unit_us)
            if INFERRED_S_MIN * 10**6 <= epoch_us < INFERRED_S_MAX * 10**6:
                return unit_us
    raise ValueError(f"the unit of the time is unknown; declare it, as in {column.kind}/ms")


def _to_timestamp(value: object, column: Column, schema: ConnectSchema) -> datetime:
    return _to_instant(value, column, schema).replace(tzinfo=None)


def _to_date(value: object, column: Column, schema: ConnectSchema) -> date:
    if isinstance(value, str) and value[10:] == "Z":  # Debezium's IsoDate has the form YYYY-MM-DDZ.
        value = value[:10]
    instant = _to_instant(value, column, schema)
    has_offset = isinstance(value, str) and not _NUMBER.fullmatch(value) and _parse_instant(value).utcoffset()
    if has_offset or instant.time() != time():
        raise ValueError("expected a date without a time of day or an offset")
    return instant.date()


def _to_time(value: object, column: Column, schema: ConnectSchema) -> time:
    if isinstance(value, str):
        has_valid_form = _TIME.fullmatch(value) and not value.startswith("24")
        parsed = time.fromisoformat(value) if has_valid_form else None
        if parsed is None or parsed.utcoffset():
            raise ValueError("expected a time of day in ISO 8601 format, in UTC or without an offset")
        return parsed.replace(tzinfo=None)
    number = _to_number(value, "a time of day")
    unit_us = _find_unit(column, schema, _TIME_UNITS_US)
    if unit_us is None:
        raise ValueError("the unit of the time is unknown; declare it, as in time/us")
    time_us = round(_EXACT.multiply(number, unit_us))
    if not 0 <= time_us < _DAY_US:
        raise ValueError("the time of day is negative, or 24:00 or later")
    return (_EPOCH + timedelta(microseconds=time_us)).time()


_INTEGER_BITS = {"int": 31, "long": 63}
_NUMBER_KINDS = (*_INTEGER_BITS, "double", "decimal")
_CONVERSIONS: dict[str, Callable[[Any, Column, ConnectSchema], object]] = {
    "boolean": _to_boolean,
    "int": _to_integer,
    "long": _to_integer,
    "double": _to_double,
    "decimal": _to_decimal,
    "string": _to_string,
    "binary": _to_binary,
    "date": _to_date,
    "time": _to_time,
    "timestamp": _to_timestamp,
    "timestamptz": _to_instant,
}
