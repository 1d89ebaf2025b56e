"""Encodes protobuf varints. Every process imports this module, so it has no large lookup tables."""

_ONE_BYTE_VARINTS = [bytes([number]) for number in range(0x80)]


def encode_varint(number: int) -> bytes:
    """Encodes an integer as a base-128 varint. A negative one takes ten bytes, as in protobuf's `int64`."""
    if 0 <= number < 0x80:
        return _ONE_BYTE_VARINTS[number]
    number &= (1 << 64) - 1
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)
