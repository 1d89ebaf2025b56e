"""`/settings` on the admin port: the settings of a process that differ from their defaults. Backups record them."""

import os.path
from collections.abc import Iterator

import msgspec

from net.http import Request, Response, json_response

SETTINGS_PATH = "/settings"
FILES_PATH = "/settings/files"
_FILE_SUFFIX = "_file"


def changed_settings(config: msgspec.Struct) -> dict[str, object]:
    """Returns the values that differ from their defaults, by keys such as `objects.shards`.

    Secrets are omitted. A secret is a setting that can also be read from a file: `NAME`, where `NAME_file` exists,
    or one that its section lists in `secret_fields`.
    """
    return dict(_non_default_values(config, type(config)(), ""))


async def serve_settings(config: msgspec.Struct, request: Request) -> Response:
    """Responds with `changed_settings` as a JSON object."""
    return json_response(changed_settings(config))


async def serve_file_settings(config: msgspec.Struct, request: Request) -> Response:
    """Responds with the keys of the settings that name an existing file, which a backup must include.

    The key of a service's `password` is listed too, if it has one.
    """
    names = [
        key
        for key, value in changed_settings(config).items()
        if key.endswith(_FILE_SUFFIX) and os.path.exists(str(value))  # noqa: PTH110 - outside the data directory
    ]
    sections = msgspec.structs.asdict(config)
    names += [f"{name}.password" for name, section in sections.items() if getattr(section, "password", "")]
    return json_response(names)


def _non_default_values(config: msgspec.Struct, defaults: msgspec.Struct, prefix: str) -> Iterator[tuple[str, object]]:
    secret_fields = getattr(config, "secret_fields", ())
    for name in config.__struct_fields__:
        value = getattr(config, name)
        default = getattr(defaults, name)
        if isinstance(value, msgspec.Struct):
            yield from _non_default_values(value, default, f"{prefix}{name}.")
        elif value != default and name not in secret_fields and not hasattr(config, name + _FILE_SUFFIX):
            yield prefix + name, value
