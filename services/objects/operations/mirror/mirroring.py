"""Synchronizes a target location with a source: copies new and changed objects, and optionally deletes extra ones."""

import asyncio
import json
import sys
import tempfile
from collections.abc import AsyncIterator
from contextlib import aclosing
from dataclasses import asdict, dataclass
from itertools import islice
from typing import IO, TypeAlias

from net.s3.client.bucket import DELETED_MAX, ListedObject
from net.s3.client.errors import StoreError
from plugin.errors import OperatorError
from runtime import Clock
from runtime.tasks import TaskScope
from runtime.terminal import escape_unprintable, format_size, print_error, show_status
from services.objects.operations.mirror.copying import Copier
from services.objects.operations.mirror.location import Location

FAILURES_MAX = 100
"""The number of failed objects after which a mirror run stops."""
SHOW_S = 0.5
MEMORY_BYTES = 128 << 20
"""The memory limit in bytes for data in transit. It reduces concurrency for objects above 576 GB."""

_Pair: TypeAlias = "tuple[ListedObject, ListedObject | None]"


@dataclass(frozen=True, slots=True)
class MirrorOptions:
    """The options of `orrery objects mirror`."""

    deletes: bool
    """Whether objects that exist only in the target are deleted."""
    is_dry_run: bool
    by_time: bool
    """Whether to ignore ETags when comparing objects, because an encrypting store's ETags are not digests."""
    as_json: bool
    jobs: int
    """The number of concurrent transfers."""


@dataclass(slots=True)
class MirrorTotals:
    """The object and byte counts of one `orrery objects mirror` run."""

    copied: int = 0
    copied_bytes: int = 0
    """The number of bytes copied, excluding multipart upload parts that an earlier run uploaded."""
    deleted: int = 0
    unchanged: int = 0
    failed: int = 0
    seconds: float = 0.0

    def __str__(self) -> str:
        rate = f", {format_size(self.copied_bytes / self.seconds)}/s" if self.seconds and self.copied_bytes else ""
        return (
            f"{self.copied} copied ({format_size(self.copied_bytes)}{rate}), {self.deleted} deleted,"
            f" {self.unchanged} unchanged, {self.failed} failed"
        )


class MirrorRun:
    """One run of `orrery objects mirror`."""

    def __init__(self, source: Location, target: Location, options: MirrorOptions, clock: Clock) -> None:
        self._source = source
        self._target = target
        self._options = options
        self._clock = clock
        self._began_s = clock.monotonic_s()
        self._copier = Copier(
            source, target, jobs=options.jobs, memory_bytes=MEMORY_BYTES, on_bytes=self._add_copied_bytes
        )
        self._pairs: asyncio.Queue[_Pair | None] = asyncio.Queue(4 * options.jobs)
        """The workers' queue of (source object, target object with the same key) pairs. None stops one worker."""
        self._has_missed_objects = False
        """Whether a copy has failed for a reason other than the deletion of its source."""
        self.totals = MirrorTotals()

    async def run(self) -> MirrorTotals:
        """Mirrors all objects and returns totals. Raises OperatorError if a listing or too many objects fail."""
        try:
            async with TaskScope("mirror") as scope:
                progress_task = scope.spawn(self._show_progress(), name="progress")
                workers = [scope.spawn(self._copy_worker(), name=str(number)) for number in range(self._options.jobs)]
                with tempfile.TemporaryFile("w+", encoding="ascii") as extra_keys:
                    await self._compare_listings(extra_keys)
                    await asyncio.gather(*workers)
                    await self._delete_extra_objects(extra_keys)
                progress_task.cancel()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        finally:
            show_status("")
        if not self._options.is_dry_run:
            self.totals.seconds = round(self._clock.monotonic_s() - self._began_s, 3)
        return self.totals

    async def _compare_listings(self, extra_keys: IO[str]) -> None:
        """Queues source objects for the workers. With `--delete`, writes target-only keys to the file `extra_keys`."""
        if self._options.deletes:
            async with aclosing(self._source.list_objects()) as objects:
                # An empty key is the folder marker of the prefix itself.
                first_key = await anext((listed.key async for listed in objects if listed.key), None)
                if first_key is None:
                    raise OperatorError("SOURCE has no objects: --delete would empty TARGET")
        async for source, target in merge_listings(self._source.list_objects(), self._target.list_objects()):
            if source is not None:
                # The root of a bucket cannot have a folder marker.
                if self._target.prefix + source.key:
                    await self._pairs.put((source, target))
            elif target is not None and self._options.deletes:
                print(json.dumps(target.key), file=extra_keys)
        for _ in range(self._options.jobs):
            await self._pairs.put(None)

    async def _delete_extra_objects(self, extra_keys: IO[str]) -> None:
        """Deletes the objects that exist only in the target, unless a copy has failed.

        It runs last: a late page can reveal that a listing is invalid, and an object that could not be copied may have
        been renamed in the source, so that the target has its data only under the old key.
        """
        if self._has_missed_objects and extra_keys.tell():
            show_status("")
            print_error("warning: nothing is deleted from TARGET, because some objects were not copied")
            return
        extra_keys.seek(0)
        while keys := [json.loads(line) for line in islice(extra_keys, DELETED_MAX)]:
            await self._delete(keys)

    async def _copy_worker(self) -> None:
        while (pair := await self._pairs.get()) is not None:
            source, target = pair
            try:
                await self._mirror_object(source, target)
            except StoreError as error:
                # Objects that are deleted from a busy source during each run must not prevent `--delete` forever.
                if error.code not in ("NoSuchKey", "404"):
                    self._has_missed_objects = True
                self._record_failure(source.key, str(error))

    async def _mirror_object(self, source: ListedObject, target: ListedObject | None) -> None:
        """Copies an object, or only its tags, unless the target is current. Raises StoreError."""
        is_current = False
        if target is not None:
            is_current = await self._copier.is_up_to_date(source, target, by_time=self._options.by_time)
        if is_current:
            await self._mirror_tags(source.key)
            return
        if self._options.is_dry_run:
            self.totals.copied_bytes += source.size
        else:
            await self._copier.copy(source)
        self.totals.copied += 1
        self._print_action("copy", source.key, size=source.size)

    async def _mirror_tags(self, key: str) -> None:
        """Copies changed tags, which affect neither the ETag nor the modification time. Raises StoreError."""
        tags = await self._copier.changed_tags(key)
        if tags is None:
            self.totals.unchanged += 1
            return
        if not self._options.is_dry_run:
            await self._target.bucket.put_object_tags(self._target.prefix + key, tags)
        self.totals.copied += 1
        self._print_action("copy", key, size=0)

    async def _delete(self, keys: list[str]) -> None:
        failures: dict[str, str] = {}
        if not self._options.is_dry_run:
            prefix = self._target.prefix
            try:
                rejected = await self._target.bucket.delete_many([prefix + key for key in keys])
            except StoreError as error:
                raise OperatorError(f"cannot delete objects in TARGET: {error}") from error
            failures = {key.removeprefix(prefix): reason for key, reason in rejected.items()}
        for key in keys:
            if key in failures:
                self._record_failure(key, failures[key])
            else:
                self.totals.deleted += 1
                self._print_action("delete", key)

    def _print_action(self, action: str, key: str, **details: object) -> None:
        if self._options.as_json:
            print(json.dumps({"did": action, "key": key, **details}))
        elif self._options.is_dry_run:
            print(f"would {action} {escape_unprintable(key)}")

    def _record_failure(self, key: str, reason: str) -> None:
        show_status("")
        if self._options.as_json:
            print(json.dumps({"did": "fail", "key": key, "reason": reason}))
        else:
            print_error(f"{key}: {reason}")
        self.totals.failed += 1
        if self.totals.failed >= FAILURES_MAX:
            raise OperatorError(f"{self.totals}; stopping after too many failures")

    def _add_copied_bytes(self, size: int) -> None:
        self.totals.copied_bytes += size

    async def _show_progress(self) -> None:
        previous_bytes = 0
        while True:
            await asyncio.sleep(SHOW_S)
            copied_bytes = self.totals.copied_bytes
            show_status(f"{format_size((copied_bytes - previous_bytes) / SHOW_S)}/s: {self.totals}")
            previous_bytes = copied_bytes


async def merge_listings(
    source: AsyncIterator[ListedObject], target: AsyncIterator[ListedObject]
) -> AsyncIterator[tuple[ListedObject | None, ListedObject | None]]:
    """Merges two sorted listings. Yields each key once, with None for the side that does not have it."""
    next_source = await anext(source, None)
    next_target = await anext(target, None)
    while next_source is not None or next_target is not None:
        # Strings compare by code points, which is the order of their bytes in UTF-8.
        if next_target is None or (next_source is not None and next_source.key < next_target.key):
            yield next_source, None
            next_source = await anext(source, None)
        elif next_source is None or next_target.key < next_source.key:
            yield None, next_target
            next_target = await anext(target, None)
        else:
            yield next_source, next_target
            next_source = await anext(source, None)
            next_target = await anext(target, None)


def print_totals(totals: MirrorTotals, options: MirrorOptions) -> int:
    """Prints the totals of a mirror run, and returns the command's exit code."""
    if options.as_json:
        print(json.dumps(asdict(totals)))
    else:
        print(f"{'Dry run, nothing was changed: ' if options.is_dry_run else ''}{totals}.")
    sys.stdout.flush()
    return 1 if totals.failed else 0
