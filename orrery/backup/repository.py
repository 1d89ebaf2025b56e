"""A backup repository, which finds, reads and commits the manifests of its backups.

A repository has these files:

- `orrery-copies/TIME-N.json`: the manifest of a backup, written last. It lists the chunks of each service's file index.
- `orrery-copies/running`: the lock. The file stays after the lock is released.
- `orrery-chunks/`: chunks of up to 2 MiB, named by their SHA-256, or by an HMAC if they are encrypted.
- `orrery-copies/TIME.json` and `orrery-data/`: backups of format 1, which release 0.3 wrote. They have no secret files.
"""

import os
import re
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from orrery.backup.chunks import ChunkStore, to_damaged_backup_error
from orrery.backup.encryption import Cipher, DecryptionFailed, WrappedKey, generate_cipher, unlock_cipher
from orrery.backup.files import ChunkedReader, LegacyReader
from orrery.backup.lock import LockLost, RepositoryLock
from orrery.backup.manifest import LEGACY_FORMAT, Manifest, decode_manifest, encode_manifest
from orrery.backup.storage import PreconditionFailed, Storage, read_all
from plugin.backup.files import BackupReader, DamagedBackup
from plugin.errors import OperatorError
from runtime.terminal import print_error

MANIFESTS = "orrery-copies"
PASSPHRASE_VARIABLE = "BACKUP_PASSPHRASE"  # noqa: S105 - the name of a variable
TIME_FORMAT = "%Y%m%dT%H%M%SZ"
_MANIFEST = re.compile(rf"{MANIFESTS}/([0-9]{{8}}T[0-9]{{6}}Z(?:-[0-9]{{1,18}})?)\.json")
"""Matches a manifest's path and captures the backup name: a timestamp and, since format 2, a sequence number. Release
0.3 ignores names with a sequence number, so its `--keep` cannot delete these backups.
"""


class BackupCatalog(NamedTuple):
    """The backups of a repository, oldest first."""

    names: list[str]
    manifests: dict[str, Manifest]
    """The readable manifests by backup name. The file lists of format 1 backups are omitted."""
    damaged: dict[str, str]
    """The error message of each backup whose manifest is unreadable, by backup name."""


class Repository:
    """The backups in a `Storage`. Methods may raise OSError, and OperatorError for a missing or wrong passphrase."""

    def __init__(self, storage: Storage, passphrase: bytes | None = None) -> None:
        self.storage = storage
        self._passphrase = passphrase
        self._ciphers: dict[WrappedKey, Cipher] = {}

    async def list_names(self) -> list[str]:
        """Returns the names of all backups, oldest first."""
        matches = [_MANIFEST.fullmatch(file.name) async for file in self.storage.list(MANIFESTS)]
        return _sort_by_sequence(match[1] for match in matches if match)

    async def resolve_names(self, name: str) -> list[str]:
        """Returns `[name]`, or all backup names if `name` is empty. Raises OperatorError if none is found."""
        names = await self.list_names()
        if not names:
            raise OperatorError("the repository contains no backups", code=2)
        if name and name not in names:
            raise OperatorError(f"the repository has no backup {name}; it has: {', '.join(names)}", code=2)
        return [name] if name else names

    async def load_manifest(self, name: str) -> Manifest:
        """Returns a backup's manifest. Raises DamagedBackup."""
        path = manifest_path(name)
        try:
            data = await read_all(self.storage, path)
        except OSError as error:
            raise to_damaged_backup_error(error, path) from error
        manifest = decode_manifest(data, path, self._unlock_master_key)
        if manifest.key is not None and manifest.name != name:
            raise DamagedBackup(f"{path} contains the manifest of {manifest.name}")
        return replace(manifest, name=name)

    async def find_manifest(self, name: str) -> Manifest:
        """Returns the manifest of the named backup, or of the newest one. Raises OperatorError, DamagedBackup."""
        names = await self.resolve_names(name)
        manifest = await self.load_manifest(names[-1])
        if self._passphrase is not None and manifest.key is None:
            print_error(f"warning: backup {manifest.name} is not encrypted, so the passphrase does not authenticate it")
        return manifest

    @asynccontextmanager
    async def detect_concurrent_removal(self, name: str) -> AsyncIterator[None]:
        """Raises OperatorError instead of DamagedBackup if another process removes the backup during the block."""
        try:
            yield
        except DamagedBackup:
            await self.require_backup_exists(name)
            raise

    async def require_backup_exists(self, name: str) -> None:
        """Raises OperatorError if a backup that was being read has been removed."""
        if name not in await self.list_names():
            raise OperatorError(
                f"backup {name} was removed while it was being read; pause `orrery backup --keep`, and try again with"
                " another backup"
            )

    async def read_catalog(self) -> BackupCatalog:
        catalog = BackupCatalog(await self.list_names(), {}, {})
        for name in catalog.names:
            try:
                catalog.manifests[name] = replace(await self.load_manifest(name), files={})
            except DamagedBackup as damage:
                catalog.damaged[name] = str(damage)
        return catalog

    def chunk_store(self, manifest: Manifest) -> ChunkStore:
        return ChunkStore(self.storage, self._unlock_master_key(manifest.key) if manifest.key else Cipher())

    def open_reader(self, manifest: Manifest, scratch: Path | None = None) -> BackupReader:
        """Opens a backup's files, with temporary files in `scratch`. The caller closes the reader."""
        if manifest.format == LEGACY_FORMAT:
            return LegacyReader(self.storage, manifest)
        indexes = {service: record.index for service, record in manifest.services.items()}
        return ChunkedReader(self.chunk_store(manifest), indexes, scratch)

    def chunk_store_for_new_backup(self, catalog: BackupCatalog) -> ChunkStore:
        """Returns the chunk store for a new backup, which reuses the master key of the newest encrypted backup."""
        if self._passphrase is None:
            return ChunkStore(self.storage, Cipher())
        keys = [manifest.key for manifest in catalog.manifests.values() if manifest.key]
        cipher = self._unlock_master_key(keys[-1]) if keys else generate_cipher(self._passphrase)
        assert cipher.key is not None
        self._ciphers[cipher.key] = cipher
        return ChunkStore(self.storage, cipher)

    async def commit(self, manifest: Manifest, lock: RepositoryLock) -> None:
        """Durably publishes a backup whose chunks are all written. Raises OperatorError if the lock was lost."""
        path = manifest_path(manifest.name)
        data = encode_manifest(manifest, self.chunk_store(manifest).cipher)
        await self.storage.sync()
        await lock.renew()
        try:
            await self.storage.put_if_version(path, data, None)
        except PreconditionFailed:
            # A retry of a write that has succeeded also fails the condition.
            if await read_all(self.storage, path) != data:
                raise LockLost from None
        await self.storage.sync()
        try:
            await lock.renew()
        except LockLost as error:
            raise OperatorError(
                f"another process took over the repository lock while backup {manifest.name} was committed, and may"
                " have deleted some of its chunks; check it with `orrery backup verify`"
            ) from error

    def _unlock_master_key(self, key: WrappedKey) -> Cipher:
        if self._passphrase is None:
            raise OperatorError(
                f"the repository is encrypted; use --passphrase-file or set {PASSPHRASE_VARIABLE}", code=2
            )
        if key not in self._ciphers:
            try:
                self._ciphers[key] = unlock_cipher(self._passphrase, key)
            except DecryptionFailed:
                raise OperatorError("the passphrase is wrong for this repository", code=2) from None
        return self._ciphers[key]


@asynccontextmanager
async def open_repository(location: str, passphrase_file: str | None = None) -> AsyncIterator[Repository]:
    """Opens the repository that a command line names. Raises OperatorError, also for any storage error."""
    from orrery.backup.location import open_storage

    passphrase = read_passphrase(passphrase_file)
    async with open_storage(location) as storage:
        yield Repository(storage, passphrase)


def read_passphrase(file: str | None) -> bytes | None:
    """Returns the passphrase from a file or else from the environment, without a final newline.

    Raises OperatorError.
    """
    if file is None:
        return os.fsencode(os.environ.get(PASSPHRASE_VARIABLE, "")).rstrip(b"\r\n") or None
    try:
        passphrase = Path(file).read_bytes().rstrip(b"\r\n")
    except OSError as error:
        raise OperatorError(f"cannot read the passphrase file {file}: {error.strerror}", code=2) from error
    if not passphrase:
        raise OperatorError(f"the passphrase file {file} is empty", code=2)
    return passphrase


def manifest_path(name: str) -> str:
    """Returns the path of a backup's manifest in the repository."""
    return f"{MANIFESTS}/{name}.json"


def next_backup_name(names: Iterable[str], now_s: float) -> str:
    """Returns a new backup name: the UTC time, and a sequence number above all of those in `names`."""
    sequence = max(map(_sequence_number, names), default=0) + 1
    return f"{datetime.fromtimestamp(now_s, UTC).strftime(TIME_FORMAT)}-{sequence}"


def _sequence_number(name: str) -> int:
    _, _, sequence = name.partition("-")
    return int(sequence or 0)


def _sort_by_sequence(names: Iterable[str]) -> list[str]:
    """Sorts backup names by sequence number. Names without a sequence number are placed by their time."""
    keys = []
    latest = ""
    for name in sorted(names, key=lambda name: (_sequence_number(name), name)):
        time, _, _ = name.partition("-")
        sequence = _sequence_number(name)
        if sequence:  # Keep the order of the sequence numbers even if the clock has gone back.
            latest = max(latest, time)
            time = latest
        keys.append((time, sequence, name))
    return [name for _, _, name in sorted(keys)]
