"""Finds the sorted keywords that start with a variant of a prefix.

The keywords are traversed as a trie. Each node has one row of the edit distance matrix: column N is the distance
between its path and the first N characters of the prefix, both without their exact part. A row ends with the first
column that must exceed the allowed edits.
"""

import sys
from bisect import bisect_left
from collections.abc import Iterator

from msgspec import Struct

from services.search.engine.deadline import check_deadline
from services.search.suggest.messages import END_OF_FORM, Fuzziness

_LAST_CHARACTER = chr(sys.maxunicode)


class _TrieNode(Struct, frozen=True):
    """The keywords from `start` to before `end`, which are all that begin with `path`."""

    start: int
    end: int
    path: str
    row: list[int]
    parent_row: list[int] | None
    """None at the root."""


def fuzzy_ranges(keywords: list[str], prefix: str, rules: Fuzziness) -> Iterator[tuple[int, int, str]]:
    """Yields the start and the end of each range of keywords that begins with a variant of `prefix`, and that variant.

    The keywords must be sorted, and all must have the exact part of the prefix.
    """
    exact_part = prefix[: rules.prefix_length]
    fuzzy_part = prefix[rules.prefix_length :]
    last_column = min(len(fuzzy_part), rules.edits + 1)
    pending = [_TrieNode(0, len(keywords), exact_part, row=list(range(last_column + 1)), parent_row=None)]
    while pending:
        check_deadline()
        node = pending.pop()
        if node.row[-1] <= rules.edits:
            yield node.start, node.end, node.path
            continue
        start = node.start
        while start < node.end:
            character = keywords[start][len(node.path)]
            end = node.end
            if character != _LAST_CHARACTER:
                end = bisect_left(keywords, node.path + chr(ord(character) + 1), start, node.end)
            if character != END_OF_FORM:
                row = _child_row(node, character, fuzzy_part, rules)
                if min(row) <= rules.edits:
                    pending.append(_TrieNode(start, end, node.path + character, row, node.row))
            start = end


def _child_row(node: _TrieNode, character: str, fuzzy_part: str, rules: Fuzziness) -> list[int]:
    """Returns the row for the path of a node followed by one character."""
    above = node.row
    two_above = node.parent_row if rules.transpositions else None
    swapped_pair = character + node.path[-1:]
    row = [above[0] + 1]
    for column in range(1, len(above)):
        substitution = above[column - 1]
        if fuzzy_part[column - 1] != character:
            substitution += 1
        distance = min(substitution, above[column] + 1, row[column - 1] + 1)
        if two_above is not None and column > 1 and fuzzy_part[column - 2 : column] == swapped_pair:
            distance = min(distance, two_above[column - 2] + 1)
        row.append(distance)
    if len(row) <= len(fuzzy_part):
        row.append(rules.edits + 1)
    return row
