"""Access to operator-configured files outside the data directory."""

import asyncio
import os
from json import detect_encoding

FileStamp = tuple[int, int, int] | None
"""A file's modification time, size and inode number, or None if the file does not exist."""


async def read_text(path: str, bytes_max: int) -> str:
    """Reads a text file in a thread. Raises OSError, or ValueError if the file is too long or not text."""
    return decode_text(await read_bytes(path, bytes_max), path)


async def read_bytes(path: str, bytes_max: int) -> bytes:
    """Reads a file in a thread. Raises OSError, or ValueError if the file is too long."""
    return await asyncio.get_running_loop().run_in_executor(None, read_bytes_blocking, path, bytes_max)


async def append_bytes(path: str, data: bytes) -> None:
    """Appends to a file in a thread, creating it if necessary. Raises OSError."""
    await asyncio.get_running_loop().run_in_executor(None, _append, path, data)


def decode_text(data: bytes, path: str) -> str:
    """Decodes a file in UTF-8, UTF-16 or UTF-32. Raises ValueError with the file name and line number."""
    text = _decode(data, path, "strict")
    if "\0" in text:
        raise ValueError(f"{path}: this is not text; save the file as UTF-8")
    return text


def to_utf8(data: bytes, path: str) -> bytes:
    """Converts a script to UTF-8 without a byte order mark. Raises ValueError with the file name and line number.

    A script in an 8-bit encoding keeps its bytes, because it can declare that encoding to its interpreter.
    """
    return _decode(data, path, "surrogateescape").encode(errors="surrogateescape")


def _decode(data: bytes, path: str, errors: str) -> str:
    # The first four bytes decide (RFC 4627, section 3). Statistical detectors misread short files, even in ASCII.
    try:
        return data.decode(detect_encoding(data), errors)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        raise ValueError(f"{path}, line {line}: this is not UTF-8; save the file as UTF-8") from error


def _append(path: str, data: bytes) -> None:
    with open(path, "ab") as file:
        file.write(data)


def read_bytes_blocking(path: str, bytes_max: int) -> bytes:
    """Reads a file on the calling thread. Raises OSError, or ValueError if the file is too long."""
    with open(path, "rb") as file:
        data = file.read(bytes_max + 1)
    if len(data) > bytes_max:
        raise ValueError(f"{path} is longer than {bytes_max} bytes")
    return data


def file_stamp(path: str) -> FileStamp:
    """Returns the file's current `FileStamp`, for change detection."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size, status.st_ino
