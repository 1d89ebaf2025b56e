"""The rules for queries on the subfields that a `search_as_you_type` field generates."""

from services.search.mapping.field_definitions import PREFIX_LENGTH_MAX
from services.search.mapping.fields import Field
from services.search.mapping.mapping import Mapping
from services.search.query.wildcards import Pattern

_PARENT_TYPE = "search_as_you_type"
_PREFIX_SUBFIELD = "._index_prefix"
_SUBFIELDS = ("._2gram", "._3gram", "._4gram", _PREFIX_SUBFIELD)


def redirect_prefix(mapping: Mapping, field: Field, prefix: list[str | None]) -> tuple[Field, Pattern]:
    """Returns the field and the pattern that match a prefix of `field`, which can have any type.

    The subfield `_index_prefix` has each short prefix of a shingle as a term of its own.
    """
    prefix_field = _prefix_subfield(mapping, field, has_several_words=" " in prefix)
    if prefix_field is None:
        return field, [prefix, []]
    text = "".join(map(str, prefix))
    utf16_length = len(text.encode("utf-16-le", "surrogatepass")) // 2
    if utf16_length > PREFIX_LENGTH_MAX and field is not prefix_field:
        return field, [prefix, []]
    if not prefix:
        return prefix_field, [[None]]  # Every value has a prefix of one character.
    return prefix_field, [prefix]


def _prefix_subfield(mapping: Mapping, field: Field, *, has_several_words: bool) -> Field | None:
    """Returns the `_index_prefix` subfield that answers a prefix query on `field`, if any."""
    if field.declared_type == _PARENT_TYPE and has_several_words:
        return mapping.fields.get(field.name + _PREFIX_SUBFIELD)
    if field.declared_type != "text" or not field.name.endswith(_SUBFIELDS):
        return None
    parent = mapping.fields.get(field.name.rpartition(".")[0])
    if parent is None or parent.declared_type != _PARENT_TYPE:
        return None
    return mapping.fields.get(parent.name + _PREFIX_SUBFIELD)
