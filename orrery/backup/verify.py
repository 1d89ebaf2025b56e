"""Reads backups completely and reports their damaged files."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

from orrery.backup.chunks import IndexEntry
from orrery.backup.disk_map import DiskMap
from orrery.backup.files import read_legacy_file
from orrery.backup.manifest import LegacyFile, Manifest, legacy_files
from orrery.backup.repository import Repository
from plugin.backup.concurrency import for_each_concurrently, run_concurrently
from plugin.backup.files import DamagedBackup
from runtime.terminal import show_status

ERRORS_LISTED_MAX = 100


class VerificationResult(NamedTuple):
    """The errors that the verification of one backup found."""

    name: str
    errors: list[str]
    """The first ERRORS_LISTED_MAX errors. Each names a file in the repository."""
    error_count: int


class BackupVerifier:
    """Checks backups, and reads each shared file only once. Every method may raise OSError."""

    def __init__(self, repository: Repository, scratch: Path | None = None) -> None:
        self._repository = repository
        self._results = DiskMap(scratch)

    async def check_backup(self, name: str) -> VerificationResult:
        errors = list[str]()
        count = 0

        def report(error: str) -> None:
            nonlocal count
            count += 1
            if count <= ERRORS_LISTED_MAX:
                errors.append(error)

        try:
            manifest = await self._repository.load_manifest(name)
        except DamagedBackup as damage:
            return VerificationResult(name, [str(damage)], 1)
        for service in manifest.services:
            await self.check_service(manifest, service, report)
        return VerificationResult(name, sorted(errors), count)

    async def check_service(self, manifest: Manifest, service: str, report: Callable[[str], None]) -> None:
        """Calls `report` for each damaged file that a service's data needs."""
        chunks = self._repository.chunk_store(manifest)

        async def check_entry(entry: IndexEntry) -> None:
            show_status(f"{manifest.name}: {entry.name}")
            for chunk in entry.chunks:
                error = await self._check_file_cached(chunk.id, partial(chunks.read, chunk))
                if error:
                    report(f"{error} (part of {entry.name})")

        async def read_file(path: str, file: LegacyFile) -> None:
            async for _ in read_legacy_file(self._repository.storage, path, file):
                show_status(f"{manifest.name}: {path}")

        async def check_file(path: str, file: LegacyFile) -> None:
            error = await self._check_file_cached(f"{path} {file.sha256}", partial(read_file, path, file))
            if error:
                report(error)

        await run_concurrently(check_file(path, file) for path, file in legacy_files(manifest, service).items())
        try:
            await for_each_concurrently(chunks.read_index(manifest.services[service].index), check_entry)
        except DamagedBackup as damage:
            report(f"{damage} (part of the file index of {service})")

    def close(self) -> None:
        self._results.close()

    async def _check_file_cached(self, key: str, read: Callable[[], Awaitable[object]]) -> str:
        """Verifies a file with `read`, caching the result by `key`. Returns the error message, or "" if intact."""
        result = self._results.get(key)
        if result is None:
            try:
                await read()
                result = b""
            except DamagedBackup as damage:
                result = str(damage).encode()
            self._results.put(key, result)
        return result.decode()


async def verify(repository: Repository, name: str = "") -> AsyncIterator[VerificationResult]:
    """Yields the verdict on one backup, or on all. Needs no lock and no write access. Raises OperatorError, OSError."""
    with closing(BackupVerifier(repository)) as verifier:
        for backup in await repository.resolve_names(name):
            verdict = await verifier.check_backup(backup)
            show_status("")
            if verdict.errors:
                # A backup that was pruned in the meantime is not damaged.
                if name:
                    await repository.require_backup_exists(name)
                elif backup not in await repository.list_names():
                    continue
            yield verdict
