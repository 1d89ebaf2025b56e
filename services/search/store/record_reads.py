"""Reads documents and the headers of shards from the local replica, or from another node if there is none."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import TypeAlias

from cluster.replica import ReplicaError
from cluster.replica.fixed_shards import FixedShards
from cluster.replica.shards import Shard
from services.search.store.records import (
    DOCUMENTS_PER_MESSAGE_MAX,
    ID_BYTES_MAX,
    Change,
    Header,
    ReadDocuments,
    ReadHeaders,
    Records,
    group_of,
)

ESTIMATE_TIMEOUT_S = 3.0
"""The time for which a request for statistics waits for the headers of a group."""

_Address: TypeAlias = tuple[bytes, str]
"""The shard key and the ID of a document."""


def _by_group(keys: Iterable[bytes]) -> list[list[bytes]]:
    groups: dict[int, list[bytes]] = defaultdict(list)
    for key in keys:
        groups[group_of(key)].append(key)
    return [groups[number] for number in sorted(groups)]


def _can_exist(document_id: str) -> bool:
    """Returns False for an ID that is too long for a document. It could exceed the size limit of an RPC."""
    return len(document_id.encode()) <= ID_BYTES_MAX


class RecordReads:
    """The reads of the document groups on one node. Its methods raise ReplicaError."""

    def __init__(self, groups: FixedShards[Records]) -> None:
        self.groups = groups

    def local(self, key: bytes) -> Shard[Records] | None:
        """Returns the local replica of a shard's group, if requests may use it."""
        return self.groups.local(group_of(key))

    async def read_barrier(self, key: bytes) -> Shard[Records] | None:
        """Returns the local replica once it includes every acknowledged write, or None if there is none.

        After another `await`, the result is valid only while `local` returns the same object.
        """
        if (replica := self.local(key)) is not None:
            try:
                await replica.read()
            except ReplicaError:
                if self.local(key) is replica:  # The error is ignored if the replica is no longer the local one.
                    raise
        return replica if self.local(key) is replica else None

    async def headers(self, keys: Iterable[bytes]) -> dict[bytes, Header]:
        """Returns the headers of shards, which include every acknowledged write."""
        headers: dict[bytes, Header] = {}
        for group_keys in _by_group(keys):
            query = ReadHeaders(group_keys)
            if (replica := await self.read_barrier(group_keys[0])) is not None:
                group_headers = query.answer(replica.state)
            else:
                group_headers = await self.groups.query(query)
            headers.update(zip(group_keys, group_headers, strict=True))
        return headers

    async def available_headers(self, keys: Iterable[bytes]) -> dict[bytes, Header]:
        """Returns headers that can be stale. It omits the shards for which no node responds in time."""
        headers: dict[bytes, Header] = {}

        async def read_group(group_keys: list[bytes]) -> None:
            with suppress(ReplicaError, TimeoutError):
                async with asyncio.timeout(ESTIMATE_TIMEOUT_S):
                    group_headers = await self.groups.query(ReadHeaders(group_keys), fresh=False)
                headers.update(zip(group_keys, group_headers, strict=True))

        await asyncio.gather(*map(read_group, _by_group(keys)))
        return headers


class DocumentReader:
    """The linearizable reads of one request. They share read barriers, and requests to other nodes."""

    def __init__(self, reads: RecordReads) -> None:
        self._reads = reads
        self._replicas_past_barrier: dict[int, Shard[Records] | None] = {}
        """The local replica of each group whose read barrier the request has passed."""
        self._expected: dict[int, dict[_Address, None]] = {}
        """The announced documents of each group that have not been fetched, as an ordered set."""
        self._fetched: dict[int, dict[_Address, Change | None]] = {}
        """The last response for each group."""
        self._refreshed: dict[bytes, int] = {}
        """The sequence number of each remote shard's last refresh."""

    @property
    def fetches_ahead(self) -> bool:
        """Whether calls of `expect` can save requests."""
        return self._reads.groups.is_sparse

    def expect(self, key: bytes, document_id: str) -> None:
        """Announces a later `read`. Call it in the order of the reads."""
        if _can_exist(document_id):
            expected = self._expected.setdefault(group_of(key), {})
            expected[key, document_id] = None

    async def read(self, key: bytes, document_id: str) -> Change | None:
        """Returns a document, or None if it does not exist. Raises ReplicaError."""
        group = group_of(key)
        replica = self._reads.local(key)
        if replica is not None and self._replicas_past_barrier.get(group) is not replica:
            replica = await self._reads.read_barrier(key)
            self._replicas_past_barrier[group] = replica
        if replica is not None:
            return replica.state.document(key, document_id)
        if not _can_exist(document_id):
            return None
        address = (key, document_id)
        if address not in self._fetched.get(group, ()):
            await self._fetch(group, address)
        return self._fetched[group][address]

    async def _fetch(self, group: int, first: _Address) -> None:
        """Requests a document from another node, together with the next announced ones of its group."""
        expected = self._expected.get(group, {})
        expected.pop(first, None)
        addresses = [first, *islice(expected, DOCUMENTS_PER_MESSAGE_MAX - 1)]
        documents = await self._reads.groups.query(ReadDocuments(addresses))
        self._fetched[group] = dict(zip(addresses, documents, strict=False))  # The response can end early.
        for address in self._fetched[group]:
            expected.pop(address, None)

    async def is_refreshed(self, key: bytes, document: Change) -> bool:
        """Returns whether an explicit refresh has followed the write of a document. Raises ReplicaError."""
        replica = self._reads.local(key)
        if replica is not None and self._replicas_past_barrier.get(group_of(key)) is replica:
            return document.sequence <= replica.state.header(key).refreshed
        if key not in self._refreshed:
            headers = await self._reads.headers([key])
            self._refreshed[key] = headers[key].refreshed
        return document.sequence <= self._refreshed[key]
