"""Compiled `.proto` files with their comments, as `protoc --include_imports --include_source_info` writes them."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, TypeAlias

from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError

if TYPE_CHECKING:
    from google.protobuf.descriptor import ServiceDescriptor

_SourcePath: TypeAlias = tuple[int, ...]
"""The source path of a definition: field numbers of descriptor.proto, and indexes into those fields."""


class ProtoFiles:
    """A self-contained set of compiled `.proto` files."""

    def __init__(self, data: bytes) -> None:
        """Parses a serialized `FileDescriptorSet`. Raises ValueError if it is invalid or an import is missing."""
        pool = DescriptorPool()
        self._comments = dict[str, str]()
        self.services: list[ServiceDescriptor] = []
        try:
            files = FileDescriptorSet.FromString(data).file
            for file in files:
                pool.AddSerializedFile(file.SerializeToString())
                self.services += pool.FindFileByName(file.name).services_by_name.values()
                self._comments |= _leading_comments(file)
        except (DecodeError, TypeError, KeyError) as error:
            raise ValueError(f"not a set of descriptors with all that they import: {error}") from error

    def leading_comment(self, full_name: str) -> str:
        """Returns the leading comment of a service, method, message, field or enum, or an empty string.

        The full name of an enum value starts with the name of its enum.
        """
        return self._comments.get(full_name, "")


def _leading_comments(file: FileDescriptorProto) -> dict[str, str]:
    names = dict(_iter_file_definitions(file))
    return {
        names[source_path]: "\n".join(line.strip() for line in location.leading_comments.strip().splitlines())
        for location in file.source_code_info.location
        if location.leading_comments and (source_path := tuple(location.path)) in names
    }


def _iter_file_definitions(file: FileDescriptorProto) -> Iterator[tuple[_SourcePath, str]]:
    package = f"{file.package}." if file.package else ""
    for number, message in enumerate(file.message_type):
        yield from _message_definitions((4, number), package + message.name, message)
    for number, enum in enumerate(file.enum_type):
        yield from _enum_definitions((5, number), package + enum.name, enum)
    for number, service in enumerate(file.service):
        name = package + service.name
        yield (6, number), name
        yield from (((6, number, 2, at), f"{name}.{method.name}") for at, method in enumerate(service.method))


def _message_definitions(place: _SourcePath, name: str, message: DescriptorProto) -> Iterator[tuple[_SourcePath, str]]:
    yield place, name
    yield from (((*place, 2, at), f"{name}.{field.name}") for at, field in enumerate(message.field))
    for at, nested in enumerate(message.nested_type):
        yield from _message_definitions((*place, 3, at), f"{name}.{nested.name}", nested)
    for at, enum in enumerate(message.enum_type):
        yield from _enum_definitions((*place, 4, at), f"{name}.{enum.name}", enum)


def _enum_definitions(place: _SourcePath, name: str, enum: EnumDescriptorProto) -> Iterator[tuple[_SourcePath, str]]:
    yield place, name
    yield from (((*place, 2, at), f"{name}.{value.name}") for at, value in enumerate(enum.value))
