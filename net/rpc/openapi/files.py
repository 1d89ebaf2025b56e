"""Compiled `.proto` files with their comments, as `protoc --include_imports --include_source_info` writes them."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, TypeAlias

from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FileDescriptorProto,
    FileDescriptorSet,
    ServiceDescriptorProto,
)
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
    comments = {}
    for location in file.source_code_info.location:
        source_path = tuple(location.path)
        if location.leading_comments and source_path in names:
            lines = location.leading_comments.strip().splitlines()
            comments[names[source_path]] = "\n".join(line.strip() for line in lines)
    return comments


def _iter_file_definitions(file: FileDescriptorProto) -> Iterator[tuple[_SourcePath, str]]:
    package = f"{file.package}." if file.package else ""
    for index, message in enumerate(file.message_type):
        yield from _message_definitions((file.MESSAGE_TYPE_FIELD_NUMBER, index), package + message.name, message)
    for index, enum in enumerate(file.enum_type):
        yield from _enum_definitions((file.ENUM_TYPE_FIELD_NUMBER, index), package + enum.name, enum)
    for index, service in enumerate(file.service):
        yield from _service_definitions((file.SERVICE_FIELD_NUMBER, index), package + service.name, service)


def _service_definitions(
    path: _SourcePath, name: str, service: ServiceDescriptorProto
) -> Iterator[tuple[_SourcePath, str]]:
    yield path, name
    for index, method in enumerate(service.method):
        yield (*path, service.METHOD_FIELD_NUMBER, index), f"{name}.{method.name}"


def _message_definitions(path: _SourcePath, name: str, message: DescriptorProto) -> Iterator[tuple[_SourcePath, str]]:
    yield path, name
    for index, field in enumerate(message.field):
        yield (*path, message.FIELD_FIELD_NUMBER, index), f"{name}.{field.name}"
    for index, nested in enumerate(message.nested_type):
        nested_path = (*path, message.NESTED_TYPE_FIELD_NUMBER, index)
        yield from _message_definitions(nested_path, f"{name}.{nested.name}", nested)
    for index, enum in enumerate(message.enum_type):
        enum_path = (*path, message.ENUM_TYPE_FIELD_NUMBER, index)
        yield from _enum_definitions(enum_path, f"{name}.{enum.name}", enum)


def _enum_definitions(path: _SourcePath, name: str, enum: EnumDescriptorProto) -> Iterator[tuple[_SourcePath, str]]:
    yield path, name
    for index, value in enumerate(enum.value):
        yield (*path, enum.VALUE_FIELD_NUMBER, index), f"{name}.{value.name}"
