"""Stores the clock's offset in a member's data directory, so that it lasts exactly as long as the data."""

from functools import partial
from typing import Annotated

import msgspec

from cluster.clock.messages import OFFSET_S_MAX
from runtime import Disk
from runtime.clock_offset import ClockOffset
from runtime.decode_errors import DECODE_ERRORS
from runtime.process import FatalError
from storage.atomic_file import replace_file

FILE = "clock.json"
"""A missing file means that the offset is 0."""


class _OffsetFile(msgspec.Struct, frozen=True):
    offset_s: Annotated[float, msgspec.Meta(ge=0, le=OFFSET_S_MAX)]


async def read_offset_s(disk: Disk) -> float:
    """Returns the stored offset. Raises FatalError if the file is damaged, and OSError."""
    if not await disk.exists(FILE):
        return 0.0
    try:
        return msgspec.json.decode(await disk.read(FILE), type=_OffsetFile).offset_s
    except DECODE_ERRORS as error:
        raise FatalError(f"{FILE} cannot be read: {error}; copy it from another node's data directory") from error


async def write_offset(disk: Disk, offset_s: float) -> None:
    """Durably stores the offset. Raises OSError."""
    await replace_file(disk, FILE, msgspec.json.encode(_OffsetFile(offset_s)))


async def persist_offset(offset: ClockOffset, disk: Disk) -> None:
    """Applies the stored offset, and stores each later one. Raises FatalError, OSError."""
    if offset.is_adjustable:
        await offset.add_store(await read_offset_s(disk), partial(write_offset, disk))
