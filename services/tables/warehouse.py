"""The locations of tables and their files, and the check that a location lies in the warehouse."""

import re
from collections.abc import Iterator, Sequence
from urllib.parse import quote, unquote_to_bytes

from services.tables.errors import BAD_REQUEST, CatalogError, require
from services.tables.names import Identifier, Levels

LOCATION_BYTES_MAX = 1024
DIRECTORY_BYTES_MAX = 950
"""Maximum bytes of a table's location. It leaves space for the names of metadata files."""
NAME_CHARACTERS_IN_PATH = 64
BUCKETS_PROPERTY = "orrery.warehouse-buckets"
"""The catalog property from which Orrery's client learns the warehouse's buckets, separated by commas."""
_SCHEMES = ("s3", "s3a", "s3n")
_UUID_SUFFIX = re.compile(r"-[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}(?=/)")


def split_location(location: str) -> tuple[str, str]:
    """Returns the bucket and key of an S3 location, or two empty strings for any other location."""
    scheme, _, rest = location.partition("://")
    bucket, _, key = rest.partition("/")
    return (bucket, key) if scheme in _SCHEMES else ("", "")


def contains(directory: str, location: str) -> bool:
    """Returns whether the S3 location `location` is `directory` or lies below it, whatever their S3 schemes."""
    outer_bucket, outer_key = split_location(directory)
    bucket, key = split_location(location)
    return bool(bucket) and bucket == outer_bucket and f"{key}/".startswith(f"{outer_key}/")


def enclosing_directories(location: str) -> Iterator[str]:
    """Yields an S3 location and each directory above it, in all S3 schemes."""
    bucket, key = split_location(location)
    while key:
        yield from (f"{scheme}://{bucket}/{key}" for scheme in _SCHEMES)
        key = key.rpartition("/")[0]


def is_assigned_directory(location: str, uuid: str) -> bool:
    """Returns whether a location has the form of `Warehouse.default_location`, which is unique to one table."""
    return location.endswith(f"-{uuid.lower()}")


def find_assigned_directory(directory: str) -> str:
    """Returns the innermost directory at or above `directory` that a purge could delete, or an empty string."""
    suffix_ends = [match.end() for match in _UUID_SUFFIX.finditer(f"{directory}/")]
    return directory[: max(suffix_ends, default=0)]


def assigned_table_names(location: str) -> tuple[bytes, bytes] | None:
    """Returns the range of `NAMESPACE.NAME` for which the catalog assigns the directory that holds a location."""
    _, key = split_location(find_assigned_directory(location))
    namespace, _, segment = key.partition(".db/")
    if not segment or "/" in namespace + segment:
        return None
    name = _UUID_SUFFIX.sub("", f"{segment}/").removesuffix("/")
    is_truncated = len(name) == NAME_CHARACTERS_IN_PATH
    if is_truncated:
        name = re.sub(r"=.?$", "", name)  # Removes an escape sequence that was cut off.
    start = unquote_to_bytes(f"{namespace}.{name}".replace("=", "%"))
    # A truncated name stands for all names with that prefix.
    end = start + (b"\xff" if is_truncated else b"\0")
    return start, end


def _path_segment(name: str) -> str:
    # Engines disagree on whether a percent sign in a location is decoded, so another escape character is used.
    return quote(name, safe="").replace("%", "=")


class Warehouse:
    """The buckets that hold tables. The catalog reads and writes no other location."""

    def __init__(self, buckets: Sequence[str], external_locations: Sequence[str] = ()) -> None:
        self.buckets = buckets
        self._external = tuple(external_locations)

    def namespace_directory(self, namespace: Levels) -> str:
        """Returns the default directory of a namespace. It does not contain those of nested namespaces."""
        return f"s3://{self.buckets[0]}/{_path_segment('.'.join(namespace))}.db"

    def default_location(self, identifier: Identifier, uuid: str) -> str:
        name = _path_segment(identifier.name)[:NAME_CHARACTERS_IN_PATH]
        return f"{self.namespace_directory(identifier.namespace)}/{name}-{uuid.lower()}"

    def holds(self, location: str) -> bool:
        bucket, key = split_location(location)
        return bucket in self.buckets and bool(key)

    def validate(self, location: str, bytes_max: int = LOCATION_BYTES_MAX) -> None:
        """Raises CatalogError unless engines may store files at `location`."""
        require(len(location.encode()) <= bytes_max, f"A location may have at most {bytes_max} bytes")
        if not (self.holds(location) or location.startswith(self._external)):
            buckets = ", ".join(f"s3://{bucket}/" for bucket in self.buckets)
            raise CatalogError(BAD_REQUEST, f"Location {location!r} is outside the warehouse; use a path in {buckets}")
        has_control_character = min(location) < " "
        is_normal = not has_control_character and {".", ".."}.isdisjoint(location.split("/"))
        require(is_normal, f"Location {location!r} has a control character, or a segment . or ..")

    def validate_directory(self, location: str) -> None:
        """Raises CatalogError unless engines may append file names to `location`."""
        self.validate(location, DIRECTORY_BYTES_MAX)
        # Clients that parse a location as a URL ignore the rest, and would write all files to the same key.
        require({"?", "#"}.isdisjoint(location), f"Location {location!r} must not contain ? or #")

    def metadata_directory(self, identifier: Identifier, uuid: str, location: str, properties: dict[str, str]) -> str:
        """Returns the directory for the metadata files of a table or view. It is always in the warehouse."""
        directory = properties.get("write.metadata.path", f"{location}/metadata").rstrip("/")
        return directory if self.holds(directory) else f"{self.default_location(identifier, uuid)}/metadata"
