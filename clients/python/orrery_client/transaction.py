"""Optimistic read-modify-write transactions."""

from collections.abc import Iterator
from functools import reduce
from operator import and_

from cluster.clients.kv import KvClient
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import RangeRequest
from orrery_client.records import (
    ALWAYS,
    Condition,
    Delete,
    Lease,
    Put,
    Record,
    missing,
    to_bytes,
    to_record,
    unchanged,
)
from runtime import Randomness

AGAIN_S_MIN = 0.002
AGAIN_S_MAX = 0.2
"""Backoff range in seconds after a transaction conflict."""


def retry_delays(random: Randomness) -> Iterator[float]:
    """Yields the time to wait after each conflict."""
    pause_s = AGAIN_S_MIN
    while True:
        yield random.random() * pause_s
        pause_s = min(AGAIN_S_MAX, pause_s * 2)


class AsyncTransaction:
    """A transaction. Reads see one revision plus the transaction's own writes. Writes commit atomically."""

    def __init__(self, client: KvClient) -> None:
        self._client = client
        self._revision = 0
        self._read: dict[str, Record | None] = {}
        self._written: dict[str, Put | Delete] = {}

    async def get(self, key: str) -> Record | None:
        """Reads a key. Returns None if it does not exist."""
        if (written := self._written.get(key)) is not None:
            return Record(key, to_bytes(written.value), self._revision) if isinstance(written, Put) else None
        if key not in self._read:
            response = await self._client.range(RangeRequest(key=to_bytes(key), revision=self._revision))
            self._revision = self._revision or response.header.revision
            self._read[key] = to_record(response.kvs[0]) if response.kvs else None
        return self._read[key]

    def put(self, key: str, value: str | bytes, *, lease: Lease | None = None) -> None:
        """Writes a key."""
        self._written[key] = Put(key, value, lease)

    def delete(self, key: str) -> None:
        """Deletes a key."""
        self._written[key] = Delete(key)

    @property
    def writes(self) -> list[Put | Delete]:
        """The buffered writes, one per key."""
        return list(self._written.values())

    @property
    def condition(self) -> Condition:
        """The condition that no key read by the transaction has changed."""
        reads = (missing(key) if record is None else unchanged(record) for key, record in self._read.items())
        return reduce(and_, reads, ALWAYS)
