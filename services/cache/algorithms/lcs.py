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
    [last_row] = _compute_lcs_rows(one, other, keeps_all=False)
    return len(other) - last_row.bit_count()


def lcs_matches(one: bytes, other: bytes) -> list[Match]:
    """Returns the contiguous matches of the longest common subsequence, in reverse order."""
    row_bytes = len(other) // 8 + 1
    rows = [row.to_bytes(row_bytes, "little") for row in _compute_lcs_rows(one, other, keeps_all=True)]
    matches: list[Match] = []
    # The walk goes back from the table's last cell. `one[:i]` and `other[:j]` remain to be compared.
    i = len(one)
    j = len(other)
    # The current match, which grows towards the start of the strings. There is none while `length` is 0.
    begin_i = 0
    begin_j = 0
    length = 0
    while i and j:
        if one[i - 1] == other[j - 1]:
            is_adjacent = begin_i == i and begin_j == j
            if length and not is_adjacent:
                matches.append((begin_i, begin_j, length))
                length = 0
            i -= 1
            j -= 1
            begin_i = i
            begin_j = j
            length += 1
            continue
        column = j - 1
        is_as_long_without_column = (rows[i][column >> 3] >> (column & 7)) & 1
        if is_as_long_without_column:
            j -= 1
        else:
            i -= 1
    if length:
        matches.append((begin_i, begin_j, length))
    return matches


def _compute_lcs_rows(one: bytes, other: bytes, *, keeps_all: bool) -> Sequence[int]:
    """Computes the LCS table as one bit vector per row. Returns all rows if `keeps_all`, otherwise only the last."""
    all_columns = (1 << len(other)) - 1
    match_masks = {byte: _match_mask(other, byte) for byte in set(one)}
    row = all_columns
    rows = [row]
    for byte in one:
        matching = row & match_masks[byte]
        row = ((row + matching) | (row - matching)) & all_columns
        if keeps_all:
            rows.append(row)
    return rows if keeps_all else [row]


def _match_mask(text: bytes, byte: int) -> int:
    """Returns the integer in which bit `n` is set if `text[n]` equals `byte`."""
    to_binary_digit = bytearray(b"0" * 256)
    to_binary_digit[byte] = ord("1")
    digits = text[::-1].translate(to_binary_digit)
    return int(b"0" + digits, 2)
