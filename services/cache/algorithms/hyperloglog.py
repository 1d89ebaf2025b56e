"""HyperLogLog: estimates cardinality to within one percent in at most 12 KB.

An element's hash selects one of 16,384 registers, which stores the longest run of zeros seen. The byte format is
Redis's, so values are interchangeable. A header with the cached count precedes the registers, which are either *dense*,
with 6 bits each, or *sparse*, run-length encoded: `00nnnnnn` and `01nnnnnn nnnnnnnn` are n + 1 zeros, and `1vvvvvnn` is
n + 1 times the value v + 1.

The estimator is from Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017.
"""

import math
import re
from collections.abc import Sequence

from services.cache.protocol.reply import CommandError

REGISTERS = 1 << 14
HEADER_BYTES = 16
DENSE_BYTES = HEADER_BYTES + REGISTERS * 6 // 8
HASH_BITS = 64 - 14
_SPARSE_VALUE_MAX = 32
_UNPACK_ELEMENTS_MIN = 32
"""The number of added elements from which sparse registers are unpacked once instead of searched for each."""
_ENCODING_OFFSET = 4
"""The position of the header byte that holds _DENSE or _SPARSE."""
_DENSE = 0
_SPARSE = 1
_REGISTER_MASK = 63
_VALUE_OPCODE = 0x80
"""The flag of the sparse opcode `1vvvvvnn`."""
_LONG_ZEROS_OPCODE = 0x40
"""The flag of the sparse opcode `01nnnnnn nnnnnnnn`."""
_IS_STALE = 0x80
"""The flag in the last header byte that marks the cached cardinality as out of date."""

_UINT64_MASK = (1 << 64) - 1
_MULTIPLIER = 0xC6A4A7935BD1E995
_SEED = 0xADC83B19
_TOP_BITS = int.from_bytes(b"\x80" * REGISTERS)
_RUN = re.compile(rb"[\x40-\x7f].|[^\x40-\x7f]", re.DOTALL)
_EQUAL_REGISTERS_RUN = re.compile(rb"\0+|([^\0])\1{0,3}")
"""Matches a run of registers that one sparse opcode can encode."""
_SHIFTED = {
    places: bytes((byte << places if places >= 0 else byte >> -places) & 0xFF for byte in range(256))
    for places in (-6, -4, -2, 0, 2, 4, 6)
}
"""Translation tables that shift each byte left by a number of bits, or right if the number is negative."""
_LOW_BITS = bytes(byte & _REGISTER_MASK for byte in range(256))


class CorruptedHyperLogLog(CommandError):
    """The value has a HyperLogLog header but invalid contents."""

    def __init__(self) -> None:
        super().__init__("INVALIDOBJ Corrupted HLL object detected")


def empty() -> bytearray:
    """Returns an empty HyperLogLog."""
    return bytearray(b"HYLL\x01".ljust(HEADER_BYTES, b"\0") + _encode_register_run(0, REGISTERS))


def is_valid(value: bytes | bytearray) -> bool:
    """Returns whether the value has a valid HyperLogLog header and length."""
    return (
        len(value) >= HEADER_BYTES
        and value.startswith((b"HYLL\0", b"HYLL\x01"))
        and (value[_ENCODING_OFFSET] == _SPARSE or len(value) == DENSE_BYTES)
    )


def is_dense(value: bytes | bytearray) -> bool:
    """Returns whether a HyperLogLog value uses the dense encoding."""
    return value[_ENCODING_OFFSET] == _DENSE


def add(value: bytearray, elements: Sequence[bytes], sparse_bytes_max: int) -> bool:
    """Adds elements and returns whether a register changed. Raises CorruptedHyperLogLog without modifying the value."""
    updates = list(map(_register_and_rank, elements))
    if is_dense(value):
        changes = [_increase_register(value, index, rank, sparse_bytes_max) for index, rank in updates]
        return any(changes)
    if len(updates) < _UNPACK_ELEMENTS_MIN:
        copy = bytearray(value)  # A corrupted value must stay unchanged.
        changes = [_increase_register(copy, index, rank, sparse_bytes_max) for index, rank in updates]
        value[:] = copy
        return any(changes)
    before = unpack_registers(value)
    registers = bytearray(before)
    for index, rank in updates:
        registers[index] = max(registers[index], rank)
    if registers != before:
        store_registers(value, bytes(registers), sparse_bytes_max)
    return registers != before


def _register_and_rank(element: bytes) -> tuple[int, int]:
    """Returns an element's register index and the minimum value that it gives the register."""
    hashed = _murmurhash64a(element)
    index = hashed & (REGISTERS - 1)
    rest = (hashed >> 14) | (1 << HASH_BITS)  # The added bit ends the longest possible run of zeros.
    lowest_set_bit = rest & -rest
    return index, lowest_set_bit.bit_length()


def _increase_register(value: bytearray, index: int, rank: int, sparse_bytes_max: int) -> bool:
    """Sets register `index` to `rank` if its value is lower, and returns whether the register changed."""
    if not is_dense(value):
        if rank <= _SPARSE_VALUE_MAX:
            is_changed = _set_sparse_register(value, index, rank)
            if len(value) > sparse_bytes_max:
                make_dense(value)
            return is_changed
        make_dense(value)
    # A dense register can span two bytes. The last register has no second byte.
    first, shift = divmod(index * 6, 8)
    first += HEADER_BYTES
    pair = int.from_bytes(value[first : first + 2], "little")
    current = (pair >> shift) & _REGISTER_MASK
    if current >= rank:
        return False
    other_bits = pair & ~(_REGISTER_MASK << shift)
    changed = other_bits | (rank << shift)
    value[first : first + 2] = changed.to_bytes(2, "little")[: len(value) - first]
    return True


def _set_sparse_register(value: bytearray, index: int, rank: int) -> bool:
    """Raises a sparse register to `rank` by splitting the run that contains it. Returns whether it changed."""
    position = HEADER_BYTES
    run_start = 0
    try:
        while True:
            code = value[position]
            opcode_bytes = 1
            if code & _VALUE_OPCODE:
                length = (code & 3) + 1
            elif code < _LONG_ZEROS_OPCODE:
                length = code + 1
            else:
                length = ((code & 63) << 8 | value[position + 1]) + 1
                opcode_bytes = 2
            if index < run_start + length:
                break
            run_start += length
            position += opcode_bytes
    except IndexError:
        raise CorruptedHyperLogLog from None
    current = ((code >> 2) & 31) + 1 if code & _VALUE_OPCODE else 0
    if current >= rank:
        return False
    run_before = _encode_register_run(current, index - run_start)
    run_after = _encode_register_run(current, run_start + length - index - 1)
    value[position : position + opcode_bytes] = run_before + _encode_register_run(rank, 1) + run_after
    return True


def _encode_register_run(register: int, length: int) -> bytes:
    """Encodes a run of up to four equal registers, or of any number of zeros."""
    if not length:
        return b""
    if register:
        return bytes([_VALUE_OPCODE | ((register - 1) << 2) | (length - 1)])
    if length <= 64:
        return bytes([length - 1])
    return ((_LONG_ZEROS_OPCODE << 8) | (length - 1)).to_bytes(2)


def unpack_registers(value: bytes | bytearray) -> bytes:
    """Returns all registers, one byte each. Raises CorruptedHyperLogLog."""
    if is_dense(value):
        # Every three bytes hold four registers.
        one, two, three = (value[HEADER_BYTES + begin :: 3] for begin in range(3))
        registers = bytearray(REGISTERS)
        registers[0::4] = one
        registers[1::4] = _shift_and_or_bytes(one, -6, two, 2)
        registers[2::4] = _shift_and_or_bytes(two, -4, three, 4)
        registers[3::4] = three.translate(_SHIFTED[-2])
        return bytes(registers.translate(_LOW_BITS))
    runs = []
    for opcode in _RUN.findall(value, HEADER_BYTES):
        code = opcode[0]
        if code & _VALUE_OPCODE:
            register = ((code >> 2) & 31) + 1
            length = (code & 3) + 1
            runs.append(bytes([register]) * length)
        else:
            length = (int.from_bytes(opcode) & 0x3FFF) + 1
            runs.append(bytes(length))
    if sum(map(len, runs)) != REGISTERS:
        raise CorruptedHyperLogLog
    return b"".join(runs)


def _shift_and_or_bytes(one: bytes | bytearray, places: int, other: bytes | bytearray, other_places: int) -> bytes:
    """Shifts each byte of `one` by `places` bits and of `other` by `other_places`, and returns their OR."""
    shifted = int.from_bytes(one.translate(_SHIFTED[places]))
    other_shifted = int.from_bytes(other.translate(_SHIFTED[other_places]))
    return (shifted | other_shifted).to_bytes(len(one))


def store_registers(value: bytearray, registers: bytes, sparse_bytes_max: int) -> None:
    """Replaces all registers of a HyperLogLog."""
    opcodes = []
    for match in _EQUAL_REGISTERS_RUN.finditer(registers):
        run = match[0]
        opcodes.append(_encode_register_run(run[0], len(run)))
    value[HEADER_BYTES:] = b"".join(opcodes)
    value[_ENCODING_OFFSET] = _SPARSE
    if len(value) > sparse_bytes_max or max(registers) > _SPARSE_VALUE_MAX:
        _store_dense(value, registers)


def make_dense(value: bytearray) -> None:
    """Converts the value to the dense encoding. Raises CorruptedHyperLogLog."""
    if not is_dense(value):
        _store_dense(value, unpack_registers(value))


def _store_dense(value: bytearray, registers: bytes) -> None:
    one, two, three, four = (registers[begin::4] for begin in range(4))
    dense = bytearray(DENSE_BYTES - HEADER_BYTES)
    dense[0::3] = _shift_and_or_bytes(one, 0, two, 6)
    dense[1::3] = _shift_and_or_bytes(two, -2, three, 4)
    dense[2::3] = _shift_and_or_bytes(three, -4, four, 2)
    value[HEADER_BYTES:] = dense
    value[_ENCODING_OFFSET] = _DENSE


def merge_registers(one: bytes, other: bytes) -> bytes:
    """Returns the per-register maximum, which represents the union."""
    a = int.from_bytes(one)
    b = int.from_bytes(other)
    greater_bits = ((a | _TOP_BITS) - b) & _TOP_BITS  # The top bit of each byte in which `a` is at least `b`.
    mask = greater_bits | (greater_bits - (greater_bits >> 7))
    return ((a & mask) | (b & ~mask)).to_bytes(REGISTERS)


def invalidate_cached_count(value: bytearray) -> None:
    """Marks the cached count as stale."""
    value[15] |= _IS_STALE


def cached_count(value: bytes | bytearray) -> int | None:
    """Returns the cardinality cached in a HyperLogLog's header, or None if the cached value is stale."""
    return None if value[15] & _IS_STALE else int.from_bytes(value[8:16], "little")


def estimate_cardinality(registers: bytes) -> int:
    """Estimates the cardinality from the registers."""
    histogram = [registers.count(register) for register in range(HASH_BITS + 2)]
    z = REGISTERS * _tau(1 - histogram[HASH_BITS + 1] / REGISTERS)
    for register in range(HASH_BITS, 0, -1):
        z = (z + histogram[register]) / 2
    z += REGISTERS * _sigma(histogram[0] / REGISTERS)
    return round(REGISTERS * REGISTERS / (2 * math.log(2) * z)) if math.isfinite(z) else 0


def _sigma(x: float) -> float:
    """Returns the paper's sigma function, by summing its series until the result stops changing."""
    if x == 1:
        return math.inf
    z = x
    before = -1.0
    y = 1.0
    while z != before:
        x = x * x
        before = z
        z = z + x * y
        y = 2 * y
    return z


def _tau(x: float) -> float:
    """Returns the paper's tau function, by summing its series until the result stops changing."""
    if x in {0, 1}:
        return 0
    z = 1 - x
    before = -1.0
    y = 1.0
    while z != before:
        x = math.sqrt(x)
        before = z
        y = y / 2
        z -= (1 - x) ** 2 * y
    return z / 3


def _murmurhash64a(element: bytes) -> int:
    aligned_bytes = len(element) & ~7
    hashed = _SEED ^ ((len(element) * _MULTIPLIER) & _UINT64_MASK)
    for begin in range(0, aligned_bytes, 8):
        word = int.from_bytes(element[begin : begin + 8], "little")
        word = (word * _MULTIPLIER) & _UINT64_MASK
        word ^= word >> 47
        hashed ^= (word * _MULTIPLIER) & _UINT64_MASK
        hashed = (hashed * _MULTIPLIER) & _UINT64_MASK
    if aligned_bytes < len(element):
        hashed ^= int.from_bytes(element[aligned_bytes:], "little")
        hashed = (hashed * _MULTIPLIER) & _UINT64_MASK
    hashed ^= hashed >> 47
    hashed = (hashed * _MULTIPLIER) & _UINT64_MASK
    return hashed ^ (hashed >> 47)
