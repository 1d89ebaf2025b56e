"""Decodes JSON of unknown structure in a time that is proportional to its size, whatever numbers it contains."""

from math import isinf
from typing import Any

import msgspec


def parse_float(text: str) -> float:
    """Converts a JSON number. msgspec's own conversion takes up to 30 microseconds for an extreme exponent."""
    number = float(text)
    if isinf(number):
        raise msgspec.ValidationError(f"Number out of range: {text[:40]}")
    return number


decode_json_value = msgspec.json.Decoder(float_hook=parse_float).decode
decode_json_object = msgspec.json.Decoder(dict[str, Any], float_hook=parse_float).decode
