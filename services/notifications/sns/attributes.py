"""Validates the attributes of an SNS message."""

import re
from base64 import b64decode
from collections.abc import Mapping
from typing import TypeAlias

from cluster.aws.protocols import AwsError

Attributes: TypeAlias = dict[str, tuple[str, str | bytes]]
"""The data type and the value of each attribute, by name. Only the values of Binary types are bytes."""

NAME_CHARACTERS_MAX = 256
_NUMBER = re.compile(r"[+-]?+(?:[0-9]++\.?+[0-9]*+|\.[0-9]++)(?>[eE][+-]?+[0-9]++)?+")
_DATA_TYPE = re.compile(r"(String|Number|Binary)(?:\..{1,249})?")
_INVALID_NAME_CHARACTER = re.compile(r"[^A-Za-z0-9_.-]")


def parse_attributes(entries: Mapping[str, Mapping[str, str] | str], position: int | None = None) -> Attributes:
    """Returns a request's attributes. `position` is the message's index in a batch, from 1. Raises AwsError."""
    attributes: Attributes = {}
    for name, entry in entries.items():
        _check_name(name)
        if not isinstance(entry, Mapping):
            raise _missing_data_type(name, position)
        data_type = entry.get("DataType")
        if not isinstance(data_type, str):
            raise _missing_data_type(name, position)
        attributes[name] = data_type, _parse_value(name, data_type, entry)
    return attributes


def attributes_size(attributes: Attributes) -> int:
    """Returns the bytes that count towards the size of a message: those of the names, data types and values."""
    size = 0
    for name, (data_type, value) in attributes.items():
        data = value.encode() if isinstance(value, str) else value
        size += len(name.encode()) + len(data_type.encode()) + len(data)
    return size


def _check_name(name: str) -> None:
    if not name:
        raise _invalid("The message attribute name must not be empty.")
    if len(name) > NAME_CHARACTERS_MAX:
        raise _invalid(f"Length of message attribute name must be less than {NAME_CHARACTERS_MAX} bytes.")
    if name.startswith("."):
        raise _invalid("Invalid message attribute name starting with character '.' was found.")
    if name.endswith("."):
        raise _invalid("Invalid message attribute name ending with character '.' was found.")
    if character := _INVALID_NAME_CHARACTER.search(name):
        raise _invalid(
            f"Invalid non-alphanumeric character '#x{ord(character[0]):X}' was found in the message attribute name. "
            "Can only include alphanumeric characters, hyphens, underscores, or dots."
        )
    if ".." in name:
        raise _invalid("Message attribute name can not have successive '.' character.")


def _parse_value(name: str, data_type: str, entry: Mapping[str, str]) -> str | bytes:
    subject = f"The message attribute '{name}'"
    if not _DATA_TYPE.fullmatch(data_type):
        raise _invalid(
            f"{subject} has an invalid message attribute type, "
            "the set of supported type prefixes is Binary, Number, and String."
        )
    base_type = data_type.partition(".")[0]
    if base_type == "Binary":
        field = "Binary"
        other = "String"
    else:
        field = "String"
        other = "Binary"
    if entry.get(f"{other}Value"):
        raise _invalid(f"{subject} with type '{data_type}' must use field '{field}'.")
    value = entry.get(f"{field}Value")
    if not value or not isinstance(value, str):
        raise _invalid(
            f"{subject} must contain non-empty message attribute value for message attribute type '{data_type}'."
        )
    if base_type == "Number" and not _NUMBER.fullmatch(value):
        raise _invalid(f"Could not cast message attribute '{name}' value to number.")
    if base_type != "Binary":
        return value
    try:
        return b64decode(value, validate=True)
    except ValueError:
        raise _invalid(f"{subject} has a value that is not valid Base64.") from None


def _missing_data_type(name: str, position: int | None) -> AwsError:
    batch = f"publishBatchRequestEntries.{position}.member." if position else ""
    return AwsError(
        "ValidationError",
        f"1 validation error detected: Value null at '{batch}messageAttributes.{name}.member.dataType' "
        "failed to satisfy constraint: Member must not be null",
    )


def _invalid(message: str) -> AwsError:
    return AwsError("ParameterValueInvalid", message)
