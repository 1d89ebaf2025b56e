"""Limits the memory of the catalog, which every node keeps decoded."""

from typing import Any

import msgspec

from services.search.catalog.model import Catalog, Index
from services.search.errors import SearchError
from services.search.mapping.analysis_size import analysis_bytes
from services.search.result_size import decoded_size

CATALOG_BYTES_MAX = 1 << 30
_PATH_COPIES = 4


def _path_characters(definition: dict[str, Any], parent_length: int = 0) -> int:
    """Returns the length of the paths of all fields, each of which repeats the names of its parents."""
    total = 0
    for section in ("properties", "fields"):
        for name, field in definition.get(section, {}).items():
            length = parent_length + 1 + len(name) * (1 if name.isascii() else 4)
            total += length + _path_characters(field, length)
    return total


class CatalogSize:
    """Remembers the estimated memory of each entry."""

    def __init__(self) -> None:
        self._sizes: dict[int, tuple[object, int]] = {}
        """Each entry and its size, by the entry's identity."""

    def unmeasured(self, *catalogs: Catalog) -> list[object]:
        """Returns the entries that `check` has to read."""
        return [each for catalog in catalogs for each in _entries(catalog) if id(each) not in self._sizes]

    def check(self, old: Catalog, new: Catalog) -> None:
        """Raises SearchError if a change increases the size above a limit. An earlier release can have exceeded it."""
        sizes = {id(each): self._measure(each) for each in _entries(old)}
        old_bytes = sum(size for _, size in sizes.values())
        new_bytes = 0
        for each in _entries(new):
            if id(each) not in sizes:
                sizes[id(each)] = self._measure(each)
            new_bytes += sizes[id(each)][1]
        self._sizes = sizes
        if new_bytes > max(CATALOG_BYTES_MAX, old_bytes):
            reason = f"the definitions of all indexes and templates would exceed an estimated {CATALOG_BYTES_MAX} bytes"
            raise SearchError("validation_exception", reason)

    def _measure(self, entry: object) -> tuple[object, int]:
        if (known := self._sizes.get(id(entry))) is not None:
            return known
        size = decoded_size(msgspec.json.encode(entry))
        if isinstance(entry, Index):
            size += _PATH_COPIES * _path_characters(entry.mappings) + analysis_bytes(entry.settings.get("analysis"))
        return entry, size


def _entries(catalog: Catalog) -> list[object]:
    return [*catalog.indexes.values(), *catalog.templates.values()]
