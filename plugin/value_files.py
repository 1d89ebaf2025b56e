"""Reads settings from separate files, which keeps secrets out of displayed configurations.

If a configuration has both `NAME` and `NAME_file`, the latter names a file that holds the value of `NAME`. `orrery
serve` reads it, so services see only values and do not access these files.
"""

from pathlib import Path
from typing import TypeVar

import msgspec

from runtime.config import section_fields

BYTES_MAX = 64 * 1024
_SUFFIX = "_file"

ConfigT = TypeVar("ConfigT", bound=msgspec.Struct)


class ValueFileError(ValueError):
    """A file is unreadable or invalid. The message names the key and the file."""


def resolve_value_files(config: ConfigT, prefix: str = "") -> ConfigT:
    """Returns the configuration with values read from files. Raises ValueFileError, or ValueError for a bad value."""
    changes: dict[str, object] = {}
    for field in section_fields(type(config)):
        value = getattr(config, field.name)
        if isinstance(value, msgspec.Struct):
            read = resolve_value_files(value, f"{prefix}{field.name}.")
            if read is not value:
                changes[field.name] = read
        elif field.name.endswith(_SUFFIX) and isinstance(value, str) and value:
            target = field.name.removesuffix(_SUFFIX)
            before = getattr(config, target, None)
            if before is None:
                continue  # The service reads this file itself.
            if before:
                raise ValueFileError(f"{prefix}{target} and {prefix}{field.name} are both given")
            changes[target] = read_value_file(f"{prefix}{field.name}", value, as_list=isinstance(before, tuple))
    return msgspec.structs.replace(config, **changes) if changes else config


def read_value_file(key: str, name: str, *, as_list: bool) -> object:
    """Returns the value, or the tuple of values, in the file that the setting `key` names. Raises ValueFileError."""
    try:
        with Path(name).open("rb") as file:
            data = file.read(BYTES_MAX + 1)
        text = data.decode()
    except OSError as error:
        raise ValueFileError(f"{key}: {name} cannot be read: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise ValueFileError(f"{key}: {name} is not UTF-8 text") from error
    if len(data) > BYTES_MAX:
        raise ValueFileError(f"{key}: {name} is longer than {BYTES_MAX} bytes")
    lines = [line.strip() for line in text.splitlines()]
    values = tuple(line for line in lines if line and not line.startswith("#"))
    if not values:
        raise ValueFileError(f"{key}: there is no value in {name}")
    return values if as_list else "\n".join(values)
