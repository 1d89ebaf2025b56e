"""The set value type."""

from collections.abc import Iterable
from typing import Self

from services.cache.protocol.arguments import is_integer
from services.cache.settings import Settings
from services.cache.values.value import OBJECT_BYTES, CollectionValue
from structures.packed_dict import PackedDict

LOOKUP_SIZE_RATIO = 16
"""The ratio of a set's size to the input's size from which set operations use lookups instead of a scan."""


class SetValue(PackedDict, CollectionValue, gc=False, eq=False):
    """A set, stored as a packed dict with empty values."""

    type_name = "set"

    @property
    def estimated_bytes(self) -> int:
        return OBJECT_BYTES + self.size_bytes

    def encoding(self, settings: Settings) -> str:
        if len(self) <= settings.get_int("set-max-intset-entries") and all(map(is_integer, self.keys())):
            return "intset"
        if len(self) <= settings.get_int("set-max-listpack-entries"):
            limit = settings.get_int("set-max-listpack-value")
            if all(len(member) <= limit for member in self.keys()):
                return "listpack"
        return "hashtable"

    @classmethod
    def from_members(cls, members: Iterable[bytes]) -> Self:
        distinct = list(dict.fromkeys(members))
        return cls.from_columns(distinct, [b""] * len(distinct))
