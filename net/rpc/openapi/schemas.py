"""JSON Schemas (2020-12) of messages, as the transcoder reads and writes them: the proto3 JSON mapping."""

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING, TypeAlias

from google.protobuf.descriptor import Descriptor, EnumDescriptor, FieldDescriptor

from net.rpc.transcoding.encoding import LONG_TYPES, SPECIAL_TYPES

if TYPE_CHECKING:
    from net.rpc.openapi.files import ProtoFiles

Schema: TypeAlias = dict[str, object]

_NULLABLE = "null"
_SPECIAL: dict[str, Schema] = {
    "Any": {"type": "object", "properties": {"@type": {"type": "string"}}, "additionalProperties": True},
    "BoolValue": {"type": ["boolean", _NULLABLE]},
    "BytesValue": {"type": ["string", _NULLABLE], "contentEncoding": "base64"},
    "DoubleValue": {"type": ["number", _NULLABLE]},
    "Duration": {"type": "string", "description": "Seconds, such as `1.5s`."},
    "FieldMask": {"type": "string"},
    "FloatValue": {"type": ["number", _NULLABLE]},
    "Int32Value": {"type": ["integer", _NULLABLE]},
    "Int64Value": {"type": ["string", _NULLABLE], "format": "int64"},
    "ListValue": {"type": "array", "items": {}},
    "StringValue": {"type": ["string", _NULLABLE]},
    "Struct": {"type": "object", "additionalProperties": True},
    "Timestamp": {"type": "string", "format": "date-time"},
    "UInt32Value": {"type": ["integer", _NULLABLE]},
    "UInt64Value": {"type": ["string", _NULLABLE], "format": "uint64"},
    "Value": {},
}
assert {f"google.protobuf.{name}" for name in _SPECIAL} == SPECIAL_TYPES

_SCALARS: dict[int, Schema] = {
    FieldDescriptor.TYPE_BOOL: {"type": "boolean"},
    FieldDescriptor.TYPE_BYTES: {"type": "string", "contentEncoding": "base64"},
    FieldDescriptor.TYPE_DOUBLE: {"type": "number", "format": "double"},
    FieldDescriptor.TYPE_FLOAT: {"type": "number", "format": "float"},
    FieldDescriptor.TYPE_STRING: {"type": "string"},
    FieldDescriptor.TYPE_UINT32: {"type": "integer", "minimum": 0},
    FieldDescriptor.TYPE_FIXED32: {"type": "integer", "minimum": 0},
}
_UNSIGNED = (FieldDescriptor.TYPE_UINT64, FieldDescriptor.TYPE_FIXED64)


class OpenApiSchemas:
    """The schemas of an OpenAPI document, each under the name of its message."""

    def __init__(self, files: "ProtoFiles", sent: Collection[str]) -> None:
        """Creates the schema set. `sent` names the messages whose fields may be omitted, such as requests."""
        self.components: dict[str, Schema] = {}
        self._files = files
        self._sent = sent

    def message_schema(self, message: Descriptor, without: Collection[str] = ()) -> Schema:
        """Returns a reference to the message's schema, excluding the `without` fields, which are bound elsewhere."""
        if message.full_name in SPECIAL_TYPES:
            return _SPECIAL[message.name]
        name = short_type_name(message.full_name) + ("Body" if without else "")
        if name not in self.components:
            self.components[name] = {}  # A message may contain its own type.
            self.components[name] |= self._object_schema(message, without)
        return {"$ref": f"#/components/schemas/{name}"}

    def field_schema(self, field: FieldDescriptor) -> Schema:
        entry = field.message_type
        if entry is not None and entry.GetOptions().map_entry:
            schema: Schema = {
                "type": "object",
                "additionalProperties": self._element_schema(entry.fields_by_name["value"]),
            }
        elif field.is_repeated:
            schema = {"type": "array", "items": self._element_schema(field)}
        else:
            schema = self._element_schema(field)
        if comment := self._files.leading_comment(field.full_name):
            schema = {**schema, "description": comment}
        return schema

    def _object_schema(self, message: Descriptor, without: Collection[str]) -> Schema:
        fields = [field for field in message.fields if field.name not in without]
        schema: Schema = {"type": "object"}
        if comment := self._files.leading_comment(message.full_name):
            schema["description"] = comment
        if fields:
            properties = {}
            for field in fields:
                field_schema = dict(self.field_schema(field))
                if field.has_presence:  # Absent differs from empty, which JSON Schema cannot express.
                    field_schema["x-optional"] = True
                properties[field.name] = field_schema
            schema["properties"] = properties
        required = [field.name for field in fields if not field.has_presence]
        if required and message.full_name not in self._sent:
            schema["required"] = required
        return schema

    def _element_schema(self, field: FieldDescriptor) -> Schema:
        if field.message_type is not None:
            return self.message_schema(field.message_type)
        if field.enum_type is not None:
            return self._enum_schema(field.enum_type)
        if field.type in LONG_TYPES:
            return {"type": "string", "format": "uint64" if field.type in _UNSIGNED else "int64"}
        return _SCALARS.get(field.type, {"type": "integer", "format": "int32"})

    def _enum_schema(self, enum: EnumDescriptor) -> Schema:
        if enum.full_name == "google.protobuf.NullValue":
            return {"type": "null"}
        name = short_type_name(enum.full_name)
        if name not in self.components:
            names = [value.name for value in enum.values]
            lines = []
            if comment := self._files.leading_comment(enum.full_name):
                lines.append(comment)
            for value_name in names:
                comment = self._files.leading_comment(f"{enum.full_name}.{value_name}")
                if comment:
                    lines.append(f"- `{value_name}`: {comment}")
            schema: Schema = {"type": "string", "enum": names}
            if lines:
                schema["description"] = "\n".join(lines)
            self.components[name] = schema
        return {"$ref": f"#/components/schemas/{name}"}


def short_type_name(full_name: str) -> str:
    """Returns a name without the common package parts: `broker.Queue` for `orrery.broker.v1.Queue`."""
    return full_name.removeprefix("orrery.").replace(".v1.", ".", 1)


def reachable_message_names(messages: Iterable[Descriptor]) -> set[str]:
    """Returns the full names of the messages and of all message types that they transitively contain."""
    names: set[str] = set()

    def visit(message: Descriptor) -> None:
        if message.full_name not in names:
            names.add(message.full_name)
            for field in message.fields:
                if field.message_type is not None:
                    visit(field.message_type)

    for message in messages:
        visit(message)
    return names
