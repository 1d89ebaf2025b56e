"""Encodes and decodes protobuf varints. Every process imports this module, so it has no large lookup tables."""

_ONE_BYTE_VARINTS = [bytes([number]) for number in range(0x80)]


class VarintTooLong(ValueError):
    """A varint has more bytes than its reader allows."""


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


def decode_varint(data: bytes | memoryview, position: int, bytes_max: int = 10) -> tuple[int, int]:
    """Returns the unsigned varint at `position`, and the position after it.

    Raises IndexError if the data ends within the varint, and VarintTooLong.
    """
    byte = data[position]
    number = byte & 0x7F
    length = 1
    while byte > 0x7F:
        if length == bytes_max:
            raise VarintTooLong(f"a varint of more than {bytes_max} bytes")
        byte = data[position + length]
        number |= (byte & 0x7F) << (7 * length)
        length += 1
    return number, position + length
