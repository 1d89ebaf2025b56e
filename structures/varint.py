"""Encodes protobuf varints. Lookup tables make it two to three times as fast as a loop, and take 1.4 MB."""

_VARINTS = [bytes([number]) for number in range(0x80)] + [
    bytes([number & 0x7F | 0x80, number >> 7]) for number in range(0x80, 0x4000)
]
_VARINT_STARTS = [bytes([number & 0x7F | 0x80, number >> 7 | 0x80]) for number in range(0x4000)]
"""The first two bytes of longer varints, indexed by the number's low 14 bits."""


def encode_varint(number: int) -> bytes:
    """Encodes a non-negative number as a base-128 varint. For a negative field value, pass `value % 2**64`."""
    if number < 0x4000:
        return _VARINTS[number]
    return _VARINT_STARTS[number & 0x3FFF] + encode_varint(number >> 14)
