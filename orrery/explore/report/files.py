"""Writes the files of an exploration."""

import os
import secrets
import shutil
from contextlib import suppress
from pathlib import Path

from plugin.errors import OperatorError


def is_stream(path: Path) -> bool:
    """Returns whether a path is a device, a pipe or a name such as /dev/stdout, which cannot be replaced."""
    is_descriptor = str(path).startswith(("/dev/std", "/dev/fd/", "/proc/"))
    return is_descriptor or (os.path.exists(path) and not os.path.isfile(path))  # noqa: PTH110, PTH113 - they never raise


def write_file(path: Path, text: str) -> None:
    """Replaces a file atomically, and keeps its mode and the links to it. Raises OperatorError."""
    data = text.encode(errors="backslashreplace")
    target = Path(os.path.realpath(path))
    temporary = target.parent / f".orrery-{secrets.token_hex(4)}"
    try:
        if is_stream(path):
            with path.open("ab") as stream:
                stream.write(data)
            return
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_bytes(data)
        with suppress(FileNotFoundError):
            shutil.copymode(target, temporary)
        temporary.replace(target)
    except OSError as error:
        raise OperatorError(f"cannot write {path}: {error.strerror}", code=2) from error
    finally:
        with suppress(OSError):
            temporary.unlink()
