"""The client and server for remote drives, over bulk RPC.

A request head identifies a fragment and a range; lists of names are sent as payload. A response head is empty on
success. Otherwise it holds the error's index in _ERRORS, followed by its message.
"""

import asyncio
import struct
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from net.rpc.bulk import BulkChannel, BulkError, BulkResponse, Handler
from runtime import Disk
from services.objects.drives.interface import (
    DriveAbsent,
    DriveFull,
    DriveUnavailable,
    DriveUsage,
    FragmentCorrupted,
    FragmentDrive,
    FragmentMissing,
    FragmentName,
)
from services.objects.drives.short_circuit_reads import ShortCircuitReader
from storage.volume import NeedleAddress

PUT, GET, DELETE, MISSING, NAMES, DIGESTS, USAGE, LOCATE, DIRECTORY = range(9)
TIMEOUT_S = 10.0
NUMBERED_S_MAX = 2.0
"""Maximum seconds that a request waits for a newly started node to learn its drive numbers."""
NAMES_MAX = 10_000

_ERROR_MESSAGE_BYTES_MAX = 1000
_ERRORS = (FragmentMissing, FragmentCorrupted, DriveUnavailable, DriveFull, DriveAbsent)
_HEAD = struct.Struct("<I16sIHIi")
"""The binary layout of a request header: drive, blob, stripe, fragment index, start and length."""
_NAME = struct.Struct("<16sI")
_STORED = struct.Struct("<16sIQ")
"""An entry in the response to NAMES: blob, stripe, and the time of storage in milliseconds."""
_USAGE = struct.Struct("<QQQ")
_ZERO_NAME = FragmentName(bytes(16), 0)
_FENCED = 1
"""The header's `index` in a DELETE. Without it, release 0.6 checks again that the fragments are unreferenced."""


class RemoteDrive:
    """A `FragmentDrive` of another node."""

    def __init__(self, channel: BulkChannel, number: int, disk: Disk) -> None:
        """Creates a client for drive `number`. Each drive should have its own `channel`, so that a hung drive does not
        block others. `disk` is this process's disk, used for short-circuit reads.
        """
        self._channel = channel
        self._number = number
        self._short_circuit = ShortCircuitReader(disk, self.locate)

    async def put(self, name: FragmentName, index: int, data: Sequence[bytes | memoryview]) -> None:
        await self._call(PUT, name, index, payload=data)

    async def get(self, name: FragmentName, index: int, start: int = 0, length: int = -1) -> bytes | memoryview:
        if self._channel.is_connected:  # No short-circuit reads while the owning process is down.
            data = await self._short_circuit.get(name, index, start, length)
            if data is not None:
                return data
        return await self._call(GET, name, index, start, length)

    async def locate(self, name: FragmentName, limit: int) -> Sequence[NeedleAddress]:
        return msgspec.msgpack.decode(await self._call(LOCATE, name, length=limit), type=list[NeedleAddress])

    async def delete(self, names: Sequence[FragmentName]) -> None:
        for offset in range(0, len(names), NAMES_MAX):
            await self._call(DELETE, index=_FENCED, payload=_pack_fragment_names(names[offset : offset + NAMES_MAX]))

    async def find_missing(self, names: Sequence[FragmentName]) -> list[FragmentName]:
        missing: list[FragmentName] = []
        for offset in range(0, len(names), NAMES_MAX):
            batch = names[offset : offset + NAMES_MAX]
            response = await self._call(MISSING, payload=_pack_fragment_names(batch))
            missing += _unpack_fragment_names(response)
        return missing

    async def list_fragments(self, after: FragmentName | None, limit: int) -> list[tuple[FragmentName, int]]:
        # The index field flags whether `after` is set.
        data = await self._call(NAMES, after or _ZERO_NAME, after is not None, length=min(limit, NAMES_MAX))
        return [(FragmentName(blob, stripe), stored_ms) for blob, stripe, stored_ms in _STORED.iter_unpack(data)]

    async def digests(self) -> bytes:
        return bytes(await self._call(DIGESTS))

    async def usage(self) -> DriveUsage:
        return DriveUsage(*_USAGE.unpack(await self._call(USAGE)))

    async def directory(self) -> str:
        """Returns the drive's current or last known path on its node, or an empty string."""
        return bytes(await self._call(DIRECTORY)).decode()

    async def close(self) -> None:
        await self._channel.close()

    async def _call(
        self,
        method: int,
        name: FragmentName = _ZERO_NAME,
        index: int = 0,
        start: int = 0,
        length: int = -1,
        payload: Sequence[bytes | memoryview] = (),
    ) -> bytes | memoryview:
        head = _HEAD.pack(self._number, *name, index, start, length)
        try:
            answer = await self._channel.call(method, head, payload, timeout_s=TIMEOUT_S)
        except BulkError as error:
            raise DriveUnavailable(f"drive {self._number}: {error}") from error
        if answer.head:
            error_type = _ERRORS[answer.head[0]]
            raise error_type(answer.head[1:].decode())
        return answer.payload[0]


def drive_handlers(
    drives: Mapping[int, FragmentDrive],
    directories: Mapping[int, str],
    numbered: asyncio.Event | None = None,
) -> dict[int, Handler]:
    """Returns the bulk RPC handlers for this node's drives. `drives` is keyed by drive number and may change. A request
    for an unknown drive waits for `numbered`, which is set once the node knows all its drive numbers.
    """

    async def handle(method: int, head: bytes, payload: memoryview) -> BulkResponse:
        try:
            number, blob, stripe, index, start, length = _HEAD.unpack(head)
            if method == DIRECTORY:
                return BulkResponse(payload=[directories.get(number, "").encode()])
            if number not in drives and numbered is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(NUMBERED_S_MAX):
                        await numbered.wait()
            if number not in drives:
                raise DriveAbsent(f"drive {number} is not here")
            name = FragmentName(blob, stripe)
            return BulkResponse(payload=await _dispatch(drives[number], method, name, index, start, length, payload))
        except struct.error as error:
            raise BulkError(f"not a request for a drive: {error}", is_definite=True) from error
        except _ERRORS as error:
            error_index = _ERRORS.index(type(error))
            message = str(error).encode()[:_ERROR_MESSAGE_BYTES_MAX]
            return BulkResponse(bytes([error_index]) + message)

    return {method: partial(handle, method) for method in range(PUT, DIRECTORY + 1)}


async def _dispatch(
    drive: FragmentDrive, method: int, name: FragmentName, index: int, start: int, length: int, payload: memoryview
) -> Sequence[bytes | memoryview]:
    if method == PUT:
        await drive.put(name, index, [payload])
    elif method == GET:
        return [await drive.get(name, index, start, length)]
    elif method == DELETE:
        await drive.delete(_unpack_fragment_names(payload))
    elif method == MISSING:
        missing = await drive.find_missing(_unpack_fragment_names(payload))
        return _pack_fragment_names(missing)
    elif method == NAMES:
        after = name if index else None  # The index field flags whether `after` is set.
        names = await drive.list_fragments(after, min(length, NAMES_MAX))
        return [b"".join([_STORED.pack(*name, stored_ms) for name, stored_ms in names])]
    elif method == LOCATE:
        addresses = await drive.locate(name, min(length, NAMES_MAX))
        return [msgspec.msgpack.encode(addresses)]
    elif method == DIGESTS:
        return [await drive.digests()]
    else:
        return [_USAGE.pack(*await drive.usage())]
    return ()


def _pack_fragment_names(names: Sequence[FragmentName]) -> list[bytes]:
    return [b"".join([_NAME.pack(*name) for name in names])]


def _unpack_fragment_names(data: bytes | memoryview) -> list[FragmentName]:
    return [FragmentName(blob, stripe) for blob, stripe in _NAME.iter_unpack(data)]
