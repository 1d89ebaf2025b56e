"""The manifest of a backup, and its encoding: one line of JSON, and that line's SHA-256 in a second line."""

import hashlib
from collections.abc import Callable
from typing import Annotated, Any

import msgspec
from msgspec.structs import replace

from orrery.backup.encryption import Cipher, DecryptionFailed, WrappedKey
from plugin.backup.files import DamagedBackup, GroupRecord
from runtime.decode_errors import DECODE_ERRORS
from runtime.terminal import format_size

FORMAT = 2
LEGACY_FORMAT = 1
LEGACY_DATA_FOLDER = "orrery-data"
_CONTEXT = "manifest"


class Chunk(msgspec.Struct, frozen=True, array_like=True):
    """A part of a file: its content address, and its size before encryption."""

    id: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
    size: int


class LegacyFile(msgspec.Struct, frozen=True, array_like=True):
    """A file in a backup of the legacy format (version 1), which stores whole files instead of chunks."""

    size: int
    sha256: str


class ServiceBackupRecord(msgspec.Struct, frozen=True):
    """The manifest's record of one service's backed-up data."""

    nodes: list[str]
    groups: dict[int, GroupRecord]
    index: list[Chunk] = []
    """The file index: a JSON line for each file, with its name and its chunks."""
    size: int = 0
    """The total size of the files in bytes."""


class BackedUpCluster(msgspec.Struct, frozen=True):
    """The cluster that was backed up."""

    token: str
    """The cluster token, from which its member ids are derived."""
    profile: str
    is_secure: bool
    services: list[str]
    settings: dict[str, dict[str, Any]]
    identity: str = ""
    """The cluster's identity, which changes when it is rebuilt or restored. Empty if the cluster reports none."""
    has_users: bool = False
    """Whether the cluster was started with `--users`. The users themselves are part of kv's data."""


class Manifest(msgspec.Struct, frozen=True):
    """The description of a committed backup: its cluster, its services and their files."""

    format: int
    name: str
    version: str
    """The release that created the backup."""
    cluster: BackedUpCluster
    services: dict[str, ServiceBackupRecord]
    files: dict[str, LegacyFile] = {}
    """Each backed-up file by its path in the repository. Only legacy backups (format 1) set this field."""
    secrets: dict[str, bytes] = {}
    """The content of the services' secret files, by names such as `gateway.api_keys`."""
    adopted: list[str] = []
    """The earlier backups that record no cluster identity but that retention treats as this cluster's."""
    key: WrappedKey | None = None
    """The wrapped (encrypted) master key of an encrypted backup, or None if the backup is not encrypted."""
    clock_offset_s: float = 0.0
    """The seconds by which `orrery clock` had advanced the cluster's time at the end of the backup."""

    def summary_rows(self) -> list[dict[str, str]]:
        return [
            {"copy": self.name, "service": name, "groups": str(len(service.groups)), "size": format_size(service.size)}
            for name, service in self.services.items()
        ]


class _ManifestEnvelope(msgspec.Struct, frozen=True):
    """The part of a manifest file that is readable without the passphrase."""

    format: int
    key: WrappedKey | None = None
    ciphertext: bytes = b""


def encode_manifest(manifest: Manifest, cipher: Cipher) -> bytes:
    """Returns the content of a manifest file."""
    line = msgspec.json.encode(manifest)
    if cipher.key is not None:
        envelope = _ManifestEnvelope(manifest.format, cipher.key, cipher.encrypt(line, _CONTEXT))
        line = msgspec.json.encode(envelope)
    return line + f"\n{hashlib.sha256(line).hexdigest()}\n".encode()


def decode_manifest(data: bytes, path: str, unlock: Callable[[WrappedKey], Cipher] | None = None) -> Manifest:
    """Decodes a backup manifest of any supported format. Raises DamagedBackup, and the errors of `unlock`."""
    line, _, checksum = data.partition(b"\n")
    if checksum.strip().decode("latin-1") != hashlib.sha256(line).hexdigest():
        raise DamagedBackup(f"{path} is damaged")
    try:
        header = msgspec.json.decode(line, type=_FormatHeader)
        if header.format not in (LEGACY_FORMAT, FORMAT):
            raise DamagedBackup(
                f"{path} has format {header.format}, but this release reads only formats up to {FORMAT}"
            )
        envelope = msgspec.json.decode(line, type=_ManifestEnvelope)
        if envelope.key is not None:
            if unlock is None:
                raise DamagedBackup(f"{path} is encrypted")
            line = unlock(envelope.key).decrypt(envelope.ciphertext, _CONTEXT)
        manifest = msgspec.json.decode(line, type=Manifest)
    except DecryptionFailed as error:
        raise DamagedBackup(f"{path} is damaged") from error
    except DECODE_ERRORS as error:
        raise DamagedBackup(f"{path} cannot be decoded: {error}") from error
    return manifest if manifest.format == FORMAT else _with_service_sizes(manifest)


class _FormatHeader(msgspec.Struct, frozen=True):
    format: int


def legacy_files(manifest: Manifest, service: str) -> dict[str, LegacyFile]:
    """Returns a service's files in a backup of format 1, by their paths in the repository."""
    prefix = f"{LEGACY_DATA_FOLDER}/{manifest.cluster.token}/{service}/"
    return {path: file for path, file in manifest.files.items() if path.startswith(prefix)}


def _with_service_sizes(manifest: Manifest) -> Manifest:
    services = {}
    for name, record in manifest.services.items():
        size = sum(file.size for file in legacy_files(manifest, name).values())
        services[name] = replace(record, size=size)
    return replace(manifest, services=services)
