"""The records of the user store. A stored value is a format byte followed by MessagePack."""

from typing import Self, TypeAlias

import msgspec
from msgspec import Struct

from cluster.clients.kv.ranges import prefix_end

FORMAT = b"\x01"
ALL = "*"
"""The service or action of a grant that matches every service or action."""


class Grant(Struct, frozen=True, omit_defaults=True):
    """Allows or denies actions on the resources of a service whose names lie in the range [start, end)."""

    service: str
    actions: tuple[str, ...]
    start: bytes = b""
    end: bytes = b""
    """The exclusive end of the range. Empty means no upper bound."""
    deny: bool = False
    kind: str = ""
    """The resource type, such as `topic`. Empty matches all types."""

    def for_name(self, name: bytes) -> Self:
        """Returns this grant for exactly one resource."""
        return msgspec.structs.replace(self, start=name, end=name + b"\0")

    def for_prefix(self, prefix: bytes) -> Self:
        """Returns this grant for all resources whose names start with `prefix`."""
        has_upper_bound = prefix.strip(b"\xff") != b""
        return msgspec.structs.replace(self, start=prefix, end=prefix_end(prefix) if has_upper_bound else b"")

    @property
    def is_for_name(self) -> bool:
        """Whether the grant is for exactly one resource."""
        return self.end == self.start + b"\0"

    @property
    def is_for_prefix(self) -> bool:
        """Whether the grant is for all resources whose names start with `start`."""
        return self == self.for_prefix(self.start)

    def describe_resources(self) -> str:
        """Returns the resources as a name, `PREFIX*` or `[START, END)`."""
        start = self.start.decode(errors="backslashreplace")
        end = self.end.decode(errors="backslashreplace")
        if self.is_for_name:
            return start
        return f"{start}*" if self.is_for_prefix else f"[{start}, {end})"


class Verifier(Struct, frozen=True):
    """A SCRAM verifier (RFC 5802), which can also check a plain password."""

    salt: bytes
    iterations: int
    stored_key: bytes
    server_key: bytes


class Token(Struct, frozen=True, omit_defaults=True):
    """A bearer token, of which only the SHA-256 digest is stored."""

    id: str
    digest: bytes
    expires_s: int = 0
    """The Unix time of expiry, or 0 if the token does not expire."""


class AccessKey(Struct, frozen=True):
    """An AWS access key. Signature Version 4 needs the secret itself."""

    id: str
    secret: str

    def __repr__(self) -> str:
        return f"AccessKey({self.id})"


class User(Struct, frozen=True, omit_defaults=True, tag="user"):
    """A user with its credentials."""

    name: str
    id: str
    """A random ID, which distinguishes this user from a removed user with the same name."""
    scope: str = ""
    """The only service in which the user is valid. Empty means all services."""
    generation: int = 0
    """A counter that rises when a credential is withdrawn, which ends the user's sessions."""
    roles: tuple[str, ...] = ()
    grants: tuple[Grant, ...] = ()
    verifiers: dict[str, Verifier] = {}
    """The password verifiers by hash function: `sha256` and `sha512`."""
    tokens: tuple[Token, ...] = ()
    access_keys: tuple[AccessKey, ...] = ()
    certificates: tuple[str, ...] = ()
    """The common names of the client certificates that identify this user."""
    attributes: dict[str, str] = {}
    """Data of individual protocols, such as policy documents, under keys that start with the service's name."""


class Role(Struct, frozen=True, omit_defaults=True, tag="role"):
    """A named set of grants."""

    name: str
    scope: str = ""
    """The only service in which the role is valid. Empty means all services."""
    grants: tuple[Grant, ...] = ()
    attributes: dict[str, str] = {}
    generation: int = 0
    """A random number, which distinguishes this role from a removed role with the same name."""


class Requirement(Struct, frozen=True, tag="requirement"):
    """Whether the service `name` requires authentication. It overrides the setting `users.required`."""

    name: str
    is_required: bool


Record: TypeAlias = User | Role | Requirement
BUILT_IN_ROLES = {
    "root": Role("root", grants=(Grant(ALL, (ALL,)),)),
    "writer": Role("writer", grants=(Grant(ALL, ("read", "write")),)),
    "reader": Role("reader", grants=(Grant(ALL, ("read",)),)),
}
_DECODER = msgspec.msgpack.Decoder(Record)


def record_key(record: Record) -> bytes:
    """Returns the key of a record, relative to the store's prefix."""
    return f"{record.__struct_config__.tag}/{record.name}".encode()


def encode_record(record: Record) -> bytes:
    """Returns the stored form of a record."""
    return FORMAT + msgspec.msgpack.encode(record)


def decode_record(value: bytes) -> Record:
    """Decodes a stored record. Raises ValueError."""
    if value[:1] != FORMAT:
        raise ValueError("the record has an unknown format")
    try:
        record: Record = _DECODER.decode(value[1:])
    except msgspec.DecodeError as error:
        raise ValueError("the record is malformed") from error
    return record
