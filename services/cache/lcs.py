"""The longest common subsequence of two strings.

A row of the usual table is one large integer here, in which a zero bit means that the length grows at this column
(Crochemore and others, "A fast and practical bit-vector algorithm for the longest common subsequence problem", 2001).
"""

from collections.abc import Sequence
from typing import TypeAlias

Match: TypeAlias = tuple[int, int, int]
"""A run of bytes that two strings share: its offset in each string, and its length."""


def lcs_length(one: bytes, other: bytes) -> int:
    """Returns the length of the longest common subsequence."""
    return len(other) - _compute_lcs_rows(one, other, keeps=False)[-1].bit_count()


def lcs_matches(one: bytes, other: bytes) -> list[Match]:
    """Returns the contiguous matches of the longest common subsequence, in reverse order."""
    rows = [row.to_bytes(len(other) // 8 + 1, "little") for row in _compute_lcs_rows(one, other, keeps=True)]
    parts: list[Match] = []
    i = len(one)
    j = len(other)
    begin_i = 0
    begin_j = 0
    length = 0
    while i and j:
        if one[i - 1] == other[j - 1]:
            i = i - 1
            j = j - 1
            if length and (begin_i, begin_j) != (i + 1, j + 1):
                parts.append((begin_i, begin_j, length))
                length = 0
            begin_i = i
            begin_j = j
            length = length + 1
        elif rows[i][(j - 1) >> 3] >> ((j - 1) & 7) & 1:
            j -= 1
        else:
            i -= 1
    return [*parts, (begin_i, begin_j, length)] if length else parts


def _compute_lcs_rows(one: bytes, other: bytes, *, keeps: bool) -> Sequence[int]:
    """Computes the LCS table as one bit vector per row. Returns all rows if `keeps`, otherwise the last."""
    mask = (1 << len(other)) - 1
    match_masks = {byte: int(b"0" + other[::-1].translate(_match_translation_table(byte)), 2) for byte in set(one)}
    row = mask
    rows = [mask]
    for byte in one:
        matching = row & match_masks[byte]
        row = ((row + matching) | (row - matching)) & mask
        if keeps:
            rows.append(row)
    return rows if keeps else [row]


def _match_translation_table(byte: int) -> bytes:
    return bytes(48 + (each == byte) for each in range(256))
