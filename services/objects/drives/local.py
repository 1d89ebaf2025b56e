"""A local drive, which appends fragments as records (needles, as in Haystack) to large volume files."""

import asyncio
import logging
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import contextmanager

from runtime.timers import coalesced_delay_s
from services.objects.drives.interface import (
    DriveAbsent,
    DriveFull,
    DriveUnavailable,
    DriveUsage,
    FragmentCorrupted,
    FragmentMissing,
    FragmentName,
)
from storage.volume import KEY_BYTES, NeedleAddress, NeedleCorrupted, VolumesFull, VolumeStore

_BLOB_BYTES = 16
POLL_INTERVAL_S = 10.0
"""Seconds between checks for garbage and drive failure while there is nothing to vacuum."""

_log = logging.getLogger(__name__)


class LocalDrive:
    """The local implementation of `FragmentDrive`."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store

    @property
    def directory(self) -> str:
        return self._store.directory

    async def put(self, name: FragmentName, index: int, data: Sequence[bytes | memoryview]) -> None:
        with _as_drive_errors():
            await self._store.put(needle_key(name), index, data)

    async def get(self, name: FragmentName, index: int, start: int = 0, length: int = -1) -> bytes | memoryview:
        key = needle_key(name)
        stored = self._store.stat(key)
        if stored is None or stored.tag != index:
            raise FragmentMissing(f"the drive has no fragment {index} of {name.blob.hex()}/{name.stripe}")
        with _as_drive_errors():
            return await self._store.get(key, start, None if length < 0 else start + length)

    async def locate(self, name: FragmentName, limit: int) -> Sequence[NeedleAddress]:
        locations: list[NeedleAddress] = []
        for stripe in range(name.stripe, name.stripe + limit):
            location = self._store.locate(needle_key(FragmentName(name.blob, stripe)))
            if location is None:
                break
            locations.append(location)
        return locations

    async def delete(self, names: Sequence[FragmentName]) -> None:
        with _as_drive_errors():
            await self._store.delete(map(needle_key, names))

    async def find_missing(self, names: Sequence[FragmentName]) -> list[FragmentName]:
        self._raise_if_failed()
        return [name for name in names if self._store.stat(needle_key(name)) is None]

    async def list_fragments(self, after: FragmentName | None, limit: int) -> list[tuple[FragmentName, int]]:
        needles = self._store.list_needles_after(b"" if after is None else needle_key(after), limit)
        return [(_fragment_name(needle.key), needle.time_s * 1000) for needle in needles]

    async def digests(self) -> bytes:
        return b"".join(digest.to_bytes(8, "big") for digest in await self._store.key_digests())

    async def usage(self) -> DriveUsage:
        self._raise_if_failed()
        with _as_drive_errors():
            return DriveUsage(len(self._store), self._store.live_bytes, await self._store.free_bytes())

    async def scrub(self, position: int, *, bytes_per_s: float) -> AsyncIterator[tuple[int, list[FragmentName]]]:
        """Verifies all fragments in storage order. Every few megabytes, yields a position to resume from and the
        corrupt fragments found, which count as missing from then on.
        """
        with _as_drive_errors():
            async for reached, damaged in self._store.scrub(position, bytes_per_s=bytes_per_s):
                yield reached, list(map(_fragment_name, damaged))

    @property
    def failure(self) -> OSError | None:
        """The write error that makes the drive appear absent until it is reopened or declared lost."""
        return self._store.failure

    def _raise_if_failed(self) -> None:
        if self.failure is not None:
            raise DriveAbsent(f"the drive cannot be written: {self.failure}")

    async def run(self) -> None:
        """Reclaims the space of deleted fragments, and reopens the drive after a write failure. Never returns."""
        while True:
            has_more_garbage = False
            try:
                if self.failure is not None:
                    self._store = await self._store.reopen()
                    _log.warning("a failed drive was reopened and accepts writes", extra={"drive": self.directory})
                has_more_garbage = await self._store.vacuum()
            except OSError as error:
                _log.warning("a drive operation failed", extra={"drive": self.directory, "reason": str(error)})
            if not has_more_garbage:
                await asyncio.sleep(coalesced_delay_s(POLL_INTERVAL_S))

    async def close(self) -> None:
        """Closes the drive. `run` must have ended."""
        await self._store.close()


def _fragment_name(key: bytes) -> FragmentName:
    return FragmentName(key[:_BLOB_BYTES], int.from_bytes(key[_BLOB_BYTES:], "big"))


def needle_key(name: FragmentName) -> bytes:
    """Returns the key under which a volume file stores a fragment. Keys sort like fragment names."""
    return name.blob + name.stripe.to_bytes(KEY_BYTES - _BLOB_BYTES, "big")


@contextmanager
def _as_drive_errors() -> Iterator[None]:
    try:
        yield
    except NeedleCorrupted as error:
        raise FragmentCorrupted(*error.args) from error
    except VolumesFull as error:
        raise DriveFull(*error.args) from error
    except KeyError as error:
        raise FragmentMissing(*error.args) from error
    except OSError as error:
        raise DriveUnavailable(*error.args) from error
