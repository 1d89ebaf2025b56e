"""Leases a Snowflake worker ID from kv, and reserves ranges of timestamps for it.

| key | value | lifetime |
|---|---|---|
| `orrery/ids/NAME/WORKER/owner` | the ID of the holder's lease | attached to that lease |
| `orrery/ids/NAME/WORKER/reserved` | the end of all reserved timestamp ranges, in Unix milliseconds | permanent |

The owner key keeps live processes on different worker IDs. It cannot make IDs unique on its own, because a paused
process may not notice that its lease has expired, and the next holder's clock may be behind. Uniqueness follows from
two invariants that depend on no clock:

1. A holder starts at or above the `reserved` value that it found, and uses only timestamps below the value it wrote.
2. Every write to `reserved` is a compare-and-swap that also requires the writer to be the owner.
"""

from collections.abc import Callable
from contextlib import suppress

from orrery_client.errors import Conflict, Unavailable
from orrery_client.kv import AsyncKv
from orrery_client.records import Condition, Lease, Put, Record, equals, missing, unchanged
from runtime import Clock, Randomness
from structures.ids import SnowflakeGenerator

PREFIX = "orrery/ids/"
CLAIM_ATTEMPTS_MAX = 64


class NoFreeWorker(Unavailable):
    """All worker IDs of the namespace were in use when they were read."""


class WorkerLease:
    """One process's claim to one worker ID, with the generator that is confined to the reserved timestamps."""

    def __init__(self, kv: AsyncKv, key: str, lease: Lease, generator: SnowflakeGenerator) -> None:
        """`key` is the prefix of the worker ID's two keys."""
        self.lease = lease
        self.generator = generator
        self._kv = kv
        self._owner_key = f"{key}/owner"
        self._reserved_key = f"{key}/reserved"

    async def reserve(self, until_ms: int) -> None:
        """Extends the reserved range. Raises Conflict if the worker ID has been lost, and Unavailable."""
        self.generator.limit_ms = await self._update(lambda stored_ms: max(stored_ms, until_ms))

    async def return_unused(self) -> None:
        """Shrinks the range to the timestamps in use, so that the next holder need not run ahead of its clock. The
        generator must never be called again. Raises Conflict and Unavailable.
        """
        await self._update(lambda _: self.generator.timestamp_ms + 1)

    async def _update(self, change: Callable[[int], int]) -> int:
        # The owner check is not enough: a delayed earlier write of this holder must not overwrite a later one.
        stored = await self._kv.get(self._reserved_key)
        until_ms = change(_reserved_ms(stored))
        when = equals(self._owner_key, str(self.lease.id)) & _as_read(self._reserved_key, stored)
        await self._kv.put(self._reserved_key, str(until_ms), when=when)
        return until_ms


class WorkerPool:
    """The worker IDs of one namespace."""

    def __init__(self, kv: AsyncKv, name: str, workers: range, clock: Clock, random: Randomness) -> None:
        self._kv = kv
        self._name = name
        self._prefix = f"{PREFIX}{name}/"
        self._workers = workers
        self._clock = clock
        self._random = random

    async def claim(self, lease: Lease, start_ms: int, range_ms: int) -> WorkerLease:
        """Claims a free worker ID and reserves `range_ms` timestamps, none of them below `start_ms`.

        Raises Unavailable if kv is unavailable or all worker IDs are in use.
        """
        for _ in range(CLAIM_ATTEMPTS_MAX):
            records = {record.key: record for record in await self._kv.scan(self._prefix)}
            now_ms = int(self._clock.wall_s() * 1000)
            worker, first_ms = self._choose(records, lease, max(start_ms, now_ms))
            key = f"{self._prefix}{worker}"
            owner = Put(f"{key}/owner", str(lease.id), lease)
            reserved = Put(f"{key}/reserved", str(first_ms + range_ms))
            owner_unchanged = _as_read(owner.key, records.get(owner.key))
            reserved_unchanged = _as_read(reserved.key, records.get(reserved.key))
            with suppress(Conflict, Unavailable):  # The next scan shows the outcome, or fails if kv is unavailable.
                await self._kv.transact((owner, reserved), when=owner_unchanged & reserved_unchanged)
                generator = SnowflakeGenerator(worker, self._clock.wall_s, start_ms=first_ms)
                generator.limit_ms = first_ms + range_ms
                return WorkerLease(self._kv, key, lease, generator)
        message = f"could not claim a worker ID of {self._name!r} in {CLAIM_ATTEMPTS_MAX} attempts: retry later"
        raise Unavailable(message, definite=True)

    def _choose(self, records: dict[str, Record], lease: Lease, start_ms: int) -> tuple[int, int]:
        """Returns a free worker ID and its first usable timestamp. Prefers the earliest timestamp, which avoids worker
        IDs that a fast clock has reserved far ahead. Ties are broken at random to reduce conflicts.
        """
        first_ms: dict[int, int] = {}
        for worker in self._workers:
            owner = records.get(f"{self._prefix}{worker}/owner")
            if owner is None or owner.value == b"%d" % lease.id:
                reserved = records.get(f"{self._prefix}{worker}/reserved")
                first_ms[worker] = max(start_ms, _reserved_ms(reserved))
        if not first_ms:
            message = f"all {len(self._workers)} worker IDs of {self._name!r} are in use: retry after a holder exits"
            raise NoFreeWorker(message, definite=True)
        earliest_ms = min(first_ms.values())
        candidates = [worker for worker, timestamp_ms in first_ms.items() if timestamp_ms == earliest_ms]
        return candidates[self._random.integer(0, len(candidates))], earliest_ms


def _reserved_ms(record: Record | None) -> int:
    return 0 if record is None else int(record.value)


def _as_read(key: str, record: Record | None) -> Condition:
    """Returns the condition that `key` still has `record`, or is still missing if that is None."""
    return missing(key) if record is None else unchanged(record)
