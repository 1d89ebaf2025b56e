"""The storage under a repository: the protocol, and its implementation for a local folder."""

import asyncio
import errno
import fcntl
import hashlib
import os
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple, Protocol, runtime_checkable

from plugin.backup.files import READ_BYTES
from runtime.platform import sync_directory, sync_file

FLOCK_WAIT_S_MAX = 10.0
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)


class PreconditionFailed(Exception):
    """A conditional write found another version of the file than the expected one."""


class StoredFile(NamedTuple):
    """A file that `Storage.list` found in the backup storage."""

    name: str
    size: int


class Storage(Protocol):
    """Files with `/`-separated names. Readers never see a partly written file. Every method may raise OSError."""

    async def put(self, name: str, data: bytes) -> None:
        """Creates or replaces a file of at most a few megabytes."""

    def get(self, name: str) -> AsyncIterator[bytes]:
        """Yields the content of a file of any size. Raises FileNotFoundError."""

    def list(self, folder: str) -> AsyncIterator[StoredFile]:
        """Yields all files under `folder`, recursively and in any order. The caller may remove yielded files."""

    async def remove(self, name: str) -> None:
        """Removes a file. A missing file is not an error."""

    async def get_versioned(self, name: str) -> tuple[bytes, str]:
        """Returns the content of a small file and its version. Raises FileNotFoundError."""

    async def put_if_version(self, name: str, data: bytes, version: str | None) -> str:
        """Atomically replaces the given version of a file, or creates the file if `version` is None.

        Returns the new version. Raises PreconditionFailed on a mismatch, which an internal retry of a successful write
        can also cause.
        """

    async def sync(self) -> None:
        """Makes all earlier writes and removals durable, as well as all files that `list` has yielded."""


@runtime_checkable
class BucketStorage(Protocol):
    """A `Storage` under a key prefix of an S3 bucket, which uses ETags as file versions."""

    bucket: str
    prefix: str


async def read_all(storage: Storage, name: str) -> bytes:
    """Returns the content of a small file. Raises FileNotFoundError, OSError."""
    return b"".join([piece async for piece in storage.get(name)])


class FolderStorage:
    """A `Storage` in a directory. Only the owner can read its files, because backups contain secrets."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._unsynced: set[Path] = set()

    async def put(self, name: str, data: bytes) -> None:
        await asyncio.to_thread(self._write, self.path / name, data)
        self._mark_unsynced(name)

    async def get(self, name: str) -> AsyncIterator[bytes]:
        with (self.path / name).open("rb") as file:
            while piece := file.read(READ_BYTES):
                yield piece

    async def list(self, folder: str) -> AsyncIterator[StoredFile]:
        try:
            entries = os.scandir(self.path / folder)
        except FileNotFoundError:
            return
        # A process that was killed may have renamed files here without syncing the directory.
        self._mark_unsynced(f"{folder}/*")
        with entries:
            for entry in entries:
                name = f"{folder}/{entry.name}"
                if entry.is_dir():
                    async for file in self.list(name):
                        yield file
                else:
                    with suppress(FileNotFoundError):
                        yield StoredFile(name, entry.stat().st_size)
        await asyncio.sleep(0)

    async def remove(self, name: str) -> None:
        (self.path / name).unlink(missing_ok=True)
        self._mark_unsynced(name)

    async def get_versioned(self, name: str) -> tuple[bytes, str]:
        data = (self.path / name).read_bytes()
        return data, _content_hash(data)

    async def put_if_version(self, name: str, data: bytes, version: str | None) -> str:
        await asyncio.to_thread(self._write_if_version, self.path / name, data, version)
        self._mark_unsynced(name)
        return _content_hash(data)

    async def sync(self) -> None:
        for directory in sorted(self._unsynced, reverse=True):
            with suppress(FileNotFoundError):
                await asyncio.to_thread(sync_directory, directory)
            self._unsynced.discard(directory)

    def _mark_unsynced(self, name: str) -> None:
        self._unsynced.update(self.path / parent for parent in Path(name).parents)

    def _make_parent(self, path: Path) -> None:
        """Creates the directory of a file. A new top-level folder of the repository is hidden from Git."""
        folder = self.path / path.relative_to(self.path).parts[0]
        is_new_folder = folder != path and not folder.exists()
        _make_directory(path.parent)
        if is_new_folder:
            self._write(folder / ".gitignore", b"*\n")

    def _write_if_version(self, path: Path, data: bytes, version: str | None) -> None:
        self._make_parent(path)
        with _hold_flock(path.parent / ".lock"):
            try:
                current = _content_hash(path.read_bytes())
            except FileNotFoundError:
                current = None
            if current != version:
                raise PreconditionFailed(str(path))
            try:
                self._write(path, data)
            except OSError as error:
                if error.errno not in NO_SPACE or current is None:
                    raise
                # Freeing space needs the repository lock, whose file fits in the block that it already has. A reader
                # that sees a partial write gets a version that no conditional write accepts.
                with path.open("r+b") as file:
                    file.write(data)
                    file.truncate()
                    sync_file(file.fileno())

    def _write(self, path: Path, data: bytes) -> None:
        self._make_parent(path)
        descriptor, temporary = tempfile.mkstemp(dir=path.parent, prefix=f"{path.name}.", suffix=".unfinished")
        try:
            with os.fdopen(descriptor, "wb") as file:
                file.write(data)
                file.flush()
                sync_file(file.fileno())
            Path(temporary).replace(path)
        except BaseException:
            Path(temporary).unlink(missing_ok=True)
            raise


def _content_hash(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def _make_directory(path: Path) -> None:
    """Durably creates a directory and its missing parents."""
    if not path.is_dir():
        _make_directory(path.parent)
        path.mkdir(mode=0o700, exist_ok=True)
        sync_directory(path.parent)


@contextmanager
def _hold_flock(path: Path) -> Iterator[None]:
    """Holds an exclusive flock on `path`, which serializes conditional writes. Raises TimeoutError."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        deadline_s = time.monotonic() + FLOCK_WAIT_S_MAX
        while True:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > deadline_s:
                    raise TimeoutError(f"another process has locked {path}") from None
                time.sleep(0.01)
        yield
    finally:
        os.close(descriptor)
