"""Compares a mirror's definition with its table, without I/O.

The API rejects a definition that does not fit, so that it cannot replace a running mirror. The worker repeats the
comparison before each batch, because other clients can change the table.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from runtime.decode_errors import DECODE_ERRORS
from services.tables.errors import CatalogError
from services.tables.metadata.schema import Field, ListType, MapType, Schema, StructType, Type
from services.tables.mirror.columns import (
    COLUMNS_MAX,
    OPERATION_COLUMN,
    RECORD_COLUMNS,
    Column,
    Declaration,
    column_name,
    format_schema,
    is_strict,
    parse_columns,
    split_schema,
)
from services.tables.mirror.definition import (
    DECLARED_UNITS_DECODING,
    EXTENDED_DECODING,
    STRICT_DECODING,
    Mirror,
    MirrorFailed,
)

TOPIC_PROPERTY = "orrery.topic"
SCHEMA_PROPERTY = "orrery.schema"
"""The columns that mirrors have filled, in the syntax of `--schema`."""
FIELD_IDS_PROPERTY = "orrery.field-ids"
UNITS_PROPERTY = "orrery.time-units"
"""It is `declared` if the table has DECLARED_UNITS_DECODING."""
NEW_TABLE = "mirror the topic to a new table with --table"
_EXTENDED_MARK = (OPERATION_COLUMN, "string")
"""The entry of SCHEMA_PROPERTY that selects the extended decoding."""


class _FieldIds(Struct):
    """The value of FIELD_IDS_PROPERTY: the ID that each column had when a mirror started."""

    mirror: str = ""
    fields: dict[str, int] = {}


class Layout(Struct, frozen=True):
    """The columns that a mirror fills, and the rules by which it decodes values."""

    declarations: tuple[Declaration, ...]
    decoding: int

    @property
    def columns(self) -> tuple[Column, ...]:
        infers_unit = self.decoding == EXTENDED_DECODING
        return tuple(replace(column, infers_unit=infers_unit) for column in parse_columns(self.declarations))

    @property
    def is_extended(self) -> bool:
        return bool(self.declarations) and self.decoding >= EXTENDED_DECODING

    def column_types(self) -> dict[str, str]:
        """Returns the Iceberg type of each column that the mirror writes, in the order of a new table."""
        types = {column.name: column.iceberg_type for column in self.columns}
        if self.is_extended:
            types.update([_EXTENDED_MARK])
        return types | RECORD_COLUMNS

    def properties(self, mirror_id: str, field_ids: Mapping[str, int]) -> dict[str, str]:
        """Returns the table properties that record this layout."""
        ids = _FieldIds(mirror_id, {name: field_ids[name] for name in self.column_types()})
        declarations = list(self.declarations)
        if self.is_extended:
            declarations.append(_EXTENDED_MARK)
        properties = {
            SCHEMA_PROPERTY: format_schema(declarations),
            FIELD_IDS_PROPERTY: msgspec.json.encode(ids).decode(),
        }
        if self.is_extended and self.decoding == DECLARED_UNITS_DECODING:
            properties[UNITS_PROPERTY] = "declared"
        return properties


def plan_layout(
    mirror: Mirror, format_version: int, properties: Mapping[str, str], schema: Schema, history: Sequence[Schema]
) -> Layout:
    """Returns the layout with which a mirror continues a table. Raises MirrorFailed if it would lose or change data."""
    if properties.get(TOPIC_PROPERTY) != mirror.topic:
        raise MirrorFailed(f"the table exists and is not a mirror of {mirror.topic}; {NEW_TABLE}")
    if format_version > 2:
        raise MirrorFailed(f"mirrors cannot write tables of format {format_version}; {NEW_TABLE}")
    fields = {field.name: field for field in schema.fields}
    text = properties.get(SCHEMA_PROPERTY, "")
    if text.count(",") > 2 * COLUMNS_MAX:  # A decimal's declaration contains a comma.
        raise MirrorFailed(f"the table property {SCHEMA_PROPERTY} is invalid: it has more than {COLUMNS_MAX} columns")
    entries = split_schema(text)
    # `stored` has the columns that the table's property lists, and `declared` those of the mirror's definition.
    stored = {
        column_name(field): (field, column_type)
        for field, column_type in entries
        if (field, column_type) != _EXTENDED_MARK
    }
    declared = {column_name(field) for field, _ in mirror.columns}
    for name, new_name in _find_renamed_columns(schema, history, stored).items():
        if new_name not in declared:
            stored_field, stored_type = stored[name]
            _, _, path = stored_field.rpartition("=")
            raise MirrorFailed(
                f"the column {name} was renamed to {new_name}; rename it back, or declare it in --schema as "
                f"{new_name}={path}:{stored_type}"
            )
    written = {*(declared or stored), OPERATION_COLUMN, *RECORD_COLUMNS}
    _check_field_ids(mirror.id, properties.get(FIELD_IDS_PROPERTY, ""), fields, written)
    filled = {name: declaration for name, declaration in stored.items() if name in fields}
    omitted = filled.keys() - declared
    if declared and omitted:
        raise MirrorFailed(f"--schema lacks the column {min(omitted)}; add it, or drop the column from the table")
    declarations = mirror.columns or tuple(filled.values())
    if _EXTENDED_MARK in entries:
        has_declared_units = properties.get(UNITS_PROPERTY) == "declared"
        layout = Layout(declarations, DECLARED_UNITS_DECODING if has_declared_units else EXTENDED_DECODING)
    elif not is_strict(declarations):
        layout = Layout(declarations, max(mirror.decoding, EXTENDED_DECODING))
    else:
        layout = Layout(declarations, STRICT_DECODING if stored else mirror.decoding)
    try:
        _check_types(layout.column_types(), fields)
    except CatalogError as error:
        raise MirrorFailed(f"the table property {SCHEMA_PROPERTY} is invalid: {error.message}") from error
    return layout


def _find_renamed_columns(schema: Schema, history: Sequence[Schema], names: Collection[str]) -> dict[str, str]:
    """Returns the current name of each of the columns `names` that the table has only under another name."""
    current = {field.id: field.name for field in schema.fields}
    absent = set(names).difference(current.values())
    if not absent:
        return {}
    last_ids = {}  # The field ID that each absent name had most recently.
    for past_schema in sorted(history, key=lambda past: past.schema_id):
        for field in past_schema.fields:
            if field.name in absent:
                last_ids[field.name] = field.id
    return {name: current[field_id] for name, field_id in last_ids.items() if field_id in current}


def _check_field_ids(mirror_id: str, text: str, fields: Mapping[str, Field], written: Collection[str]) -> None:
    """Raises MirrorFailed if a written column has been dropped, renamed or replaced since this mirror started."""
    try:
        recorded = msgspec.json.decode(text, type=_FieldIds)
    except (*DECODE_ERRORS, UnicodeError):
        return  # Release 0.4 does not write the property.
    if recorded.mirror != mirror_id:
        return
    for name, field_id in recorded.fields.items():
        if name in written and (name not in fields or fields[name].id != field_id):
            raise MirrorFailed(
                f"the column {name} was dropped, renamed or replaced while the mirror ran; start the mirror again to "
                f"accept the table's schema, or {NEW_TABLE}"
            )


def _check_types(wanted: Mapping[str, str], fields: Mapping[str, Field]) -> None:
    missing = {name.lower(): name for name in wanted if name not in fields}
    for name, field in fields.items():
        if name in wanted:
            actual = _format_type(field.type)
            if actual != wanted[name]:
                raise MirrorFailed(
                    f"the column {name} has the type {actual} in the table, not {wanted[name]}; correct --schema, or "
                    f"{NEW_TABLE}"
                )
        if field.required and name not in wanted:
            raise MirrorFailed(f"the column {name} is required, but the mirror does not fill it; make it optional")
        if name.lower() in missing:
            raise MirrorFailed(f"the column {missing[name.lower()]} differs from the table's {name} only in case")


def _format_type(kind: Type) -> str:
    """Returns a type in the notation of `RECORD_COLUMNS`, which has no field IDs."""
    match kind:
        case StructType():
            fields = (f"{field.name}:{_format_type(field.type)}" for field in kind.fields)
            return f"struct<{','.join(fields)}>"
        case ListType():
            return f"list<{_format_type(kind.element)}>"
        case MapType():
            return "map"
    return kind.replace(" ", "")
