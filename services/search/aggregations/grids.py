"""The keys of `geohash_grid` and `geotile_grid`. A cell is an integer code, and codes are in the order of the keys."""

import re
from typing import Any

from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.plan import Aggregation

TILE_BITS = 29
"""The code of a tile has its column above this many bits of its row."""
GEOHASH_DIGIT_BITS = 5
_BASE32 = "0123456789bcdefghjkmnpqrstuvwxyz"


def tile_code(key: Any) -> int:
    """Parses a key of the form `ZOOM/COLUMN/ROW`."""
    if not (match := re.fullmatch(r"\d{1,2}/(\d{1,9})/(\d{1,9})", str(key))):
        raise SearchError(ILLEGAL_ARGUMENT, f"Invalid geotile_grid hash string of {key}. Must be three integers.")
    return int(match[1]) << TILE_BITS | int(match[2])


def cell_key(aggregation: Aggregation, code: int) -> str:
    """Returns the key of a cell."""
    precision = aggregation.options["precision"]
    if aggregation.kind == "geotile_grid":
        column, row = divmod(code, 1 << TILE_BITS)
        return f"{precision}/{column}/{row}"
    digits = []
    for _ in range(precision):
        code, digit = divmod(code, 1 << GEOHASH_DIGIT_BITS)
        digits.append(_BASE32[digit])
    return "".join(reversed(digits))
