"""Combines the keys of the sources of a `composite` or `multi_terms` aggregation."""

from bisect import bisect_left, bisect_right
from typing import Any

import numpy as np

from services.search.aggregations import kinds
from services.search.aggregations.selection import Keys, enumerate_values, join
from services.search.engine.columns import Array
from services.search.plan import Aggregation


def ordered_for_composite(source: Aggregation, keys: Keys, entry_count: int) -> tuple[Keys, float]:
    """Returns the keys with codes in a composite source's order, and the code of its `after` value.

    The new codes range from 1 to `keys.size`. The missing key has the code before or after them.
    """
    options = source.options
    missing_code = 0 if kinds.is_missing_first(source) else keys.size + 1

    def to_new(codes: Any) -> Any:
        return keys.size - codes if options["descending"] else codes + 1

    def to_old(codes: Any) -> Any:
        return keys.size - codes if options["descending"] else codes - 1

    def decode(codes: Array) -> list[Any]:
        values = iter(keys.decode(to_old(codes[codes != missing_code])))
        return [None if code == missing_code else next(values) for code in codes.tolist()]

    positions = keys.positions
    codes = to_new(keys.codes)
    if options["missing_bucket"]:
        without_key = np.flatnonzero(np.bincount(positions, minlength=entry_count) == 0)
        places = np.searchsorted(positions, without_key)
        positions = np.insert(positions, places, without_key)
        codes = np.insert(codes, places, missing_code)
    after_code = to_new(_code_of(keys, options["after"])) if "after" in options else missing_code
    return Keys(positions, codes, keys.size + 2, decode), after_code


def _code_of(keys: Keys, value: Any) -> float:
    """Returns the code of a value. If no key equals it, returns a number between the codes of its neighbors."""

    def decode_one(code: int) -> Any:
        return keys.decode(np.array([code]))[0]

    lower = bisect_left(range(keys.size), value, key=decode_one)
    upper = bisect_right(range(keys.size), value, key=decode_one)
    return lower if lower < upper else lower - 0.5


def combined_keys(parts: list[Keys], stored: int, after: list[float] | None = None) -> Keys:
    """Returns each combination of one key from every part as a list. With `after`, only the later ones are kept.

    `stored` is the argument of `check_entries`.
    """
    # Each combination has an item in `positions`, and in each column the code from one part.
    positions = parts[0].positions
    columns = [parts[0].codes]
    for part in parts[1:]:
        left, right = join(positions, part.positions, stored)
        positions = positions[left]
        columns = [column[left] for column in columns]
        columns.append(part.codes[right])

    if after is not None:
        is_later = np.zeros(len(positions), bool)
        for column, bound in zip(reversed(columns), reversed(after), strict=True):
            is_later = (column > bound) | ((column == bound) & is_later)
        positions = positions[is_later]
        columns = [column[is_later] for column in columns]

    # Numbering the combinations again after each part keeps their codes from overflowing.
    codes = np.zeros(len(positions), np.int64)
    code_count = 0
    for part, column in zip(parts, columns, strict=True):
        distinct, codes = enumerate_values(codes * part.size + column)
        code_count = len(distinct)
    examples = np.empty(code_count, np.int64)  # One combination that has each code.
    examples[codes] = np.arange(len(codes))

    def decode(wanted: Array) -> list[Any]:
        values = [part.decode(column[examples[wanted]]) for part, column in zip(parts, columns, strict=True)]
        return list(map(list, zip(*values, strict=True)))

    return Keys(positions, codes, code_count, decode)
