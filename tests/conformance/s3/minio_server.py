"""A MinIO server, for tests against another S3 implementation."""

import shutil
from pathlib import Path

from bench.objects.stores import CREDENTIALS, SingleProcess
from tests.unit.free_ports import free_block


def minio() -> str | None:
    """Returns the path of the minio executable, or None."""
    return shutil.which("minio") or shutil.which(Path.home() / "go" / "bin" / "minio")


class Minio(SingleProcess):
    """One MinIO process with six drives, two of them for parity."""

    def __init__(self, folder: Path) -> None:
        program = minio()
        port = free_block()
        assert program is not None
        folder.mkdir(parents=True)
        super().__init__(
            folder,
            [program, "server", "--quiet", "--address", f"127.0.0.1:{port}", f"{folder}/drive{{1...6}}"],
            port,
            MINIO_ROOT_USER=CREDENTIALS.id,
            MINIO_ROOT_PASSWORD=CREDENTIALS.secret,
            MINIO_STORAGE_CLASS_STANDARD="EC:2",
            # Lets MinIO accept six directories on one disk as six drives.
            MINIO_CI_CD="1",
        )
