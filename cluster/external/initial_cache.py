"""Caches a new data directory for test clusters, as an archive in the user's cache directory. It has no password."""

import hashlib
import os
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path


def cache_directory(service: str, name: str) -> Path | None:
    """Returns a directory in the user's cache, or None if there is no usable one."""
    with suppress(OSError, RuntimeError):
        private = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "orrery", service)
        private.mkdir(mode=0o700, parents=True, exist_ok=True)
        if private.is_absolute() and private.stat().st_uid == os.geteuid():
            directory = private / name
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)  # The server's user reads it through a descriptor.
            return directory
    return None


def archive_path(service: str, program: str, version: str, inputs: list[str]) -> Path | None:
    """Returns the path of the archive that `program` makes of these inputs, or None without a usable cache."""
    directory = cache_directory(service, Path(program).name)
    if directory is None:
        return None
    key = repr((program, os.stat(program).st_mtime_ns, inputs))
    return directory / f"{version}-{hashlib.sha256(key.encode()).hexdigest()[:16]}.tar"


def store_archive(source: Path, archive: Path) -> None:
    """Copies a file of the server's user to the cache, atomically. Failures, such as a full disk, are ignored."""
    with (
        suppress(OSError),
        open(os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as original,
        tempfile.NamedTemporaryFile(dir=archive.parent) as copy,
    ):
        shutil.copyfileobj(original, copy)
        copy.flush()
        os.fchmod(copy.fileno(), 0o644)
        os.fsync(copy.fileno())
        archive.unlink(missing_ok=True)
        os.link(copy.name, archive)
