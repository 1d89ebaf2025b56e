"""The rules for queries on the subfields that a `search_as_you_type` field generates."""

from services.search.mapping.field_definitions import PREFIX_LENGTH_MAX
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping

_TYPE = "search_as_you_type"
_PREFIXES = "._index_prefix"
_SUFFIXES = ("._2gram", "._3gram", "._4gram", _PREFIXES)


def _parent(mapping: Mapping, field: Field) -> Field | None:
    """Returns the field that generated a subfield, or None for any other field."""
    if field.declared_type != "text" or not field.name.endswith(_SUFFIXES):
        return None
    parent = mapping.fields.get(field.name.rpartition(".")[0])
    return parent if parent is not None and parent.declared_type == _TYPE else None


def prefix_pattern(mapping: Mapping, field: Field, prefix: list[str | None]) -> tuple[Field, list[list[str | None]]]:
    """Returns the field and the wildcard pattern that match a prefix of `field`, which can have any type."""
    parent = field if field.declared_type == _TYPE and " " in prefix else _parent(mapping, field)
    if parent is not None and (prefixes := mapping.fields.get(parent.name + _PREFIXES)) is not None:
        utf16_length = len("".join(map(str, prefix)).encode("utf-16-le", "surrogatepass")) // 2
        if utf16_length <= PREFIX_LENGTH_MAX or field is prefixes:
            return prefixes, [prefix or [None]]
    return field, [prefix, []]
