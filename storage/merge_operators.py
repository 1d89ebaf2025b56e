"""Merge operators, which update a value without reading it first."""

_COUNT_MODULUS = 1 << 64


class CounterOperator:
    """Adds signed 64-bit little-endian integers, with wraparound.

    Input of another length is truncated or zero-padded to eight bytes. An operator must never fail, because it runs
    long after the write was acknowledged.
    """

    name = "counter"

    def combine(self, operands: list[bytes]) -> bytes:
        total = sum(int.from_bytes(operand[:8], "little") for operand in operands)
        return (total % _COUNT_MODULUS).to_bytes(8, "little")

    @staticmethod
    def encode(count: int) -> bytes:
        """Returns an operand that adds `count`. Raises OverflowError if it exceeds 64 bits."""
        return count.to_bytes(8, "little", signed=True)

    @staticmethod
    def decode(value: bytes) -> int:
        return int.from_bytes(value[:8], "little", signed=True) if len(value) >= 8 else int.from_bytes(value, "little")


class AppendOperator:
    """Concatenates the operands."""

    name = "append"

    def combine(self, operands: list[bytes]) -> bytes:
        return b"".join(operands)
