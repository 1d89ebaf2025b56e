"""Reads documents and the headers of shards from the local replica, or from another node if there is none."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice

from cluster.replica import ReplicaError
from cluster.replica.fixed_shards import FixedShards
from cluster.replica.shards import Shard
from services.search.store.records import ID_BYTES_MAX, Change, Header, ReadDocuments, ReadHeaders, Records, group_of

FETCHED_DOCUMENTS_MAX = 500
"""The number of documents that a node requests from another node at a time."""
ESTIMATE_TIMEOUT_S = 3.0


def _by_group(keys: Iterable[bytes]) -> list[list[bytes]]:
    groups = defaultdict[int, list[bytes]](list)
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
                if self.local(key) is replica:
                    raise
        return replica if self.local(key) is replica else None

    async def headers(self, keys: Iterable[bytes]) -> dict[bytes, Header]:
        """Returns the headers of shards, which include every acknowledged write."""
        found: dict[bytes, Header] = {}
        for own in _by_group(keys):
            query = ReadHeaders(own)
            replica = await self.read_barrier(own[0])
            found.update(
                zip(own, query.answer(replica.state) if replica else await self.groups.query(query), strict=True)
            )
        return found

    async def available_headers(self, keys: Iterable[bytes]) -> dict[bytes, Header]:
        """Returns headers that can be stale. It omits the shards for which no node responds in time."""
        found: dict[bytes, Header] = {}

        async def read(own: list[bytes]) -> None:
            with suppress(ReplicaError, TimeoutError):
                async with asyncio.timeout(ESTIMATE_TIMEOUT_S):
                    found.update(zip(own, await self.groups.query(ReadHeaders(own), fresh=False), strict=True))

        await asyncio.gather(*map(read, _by_group(keys)))
        return found


class DocumentReader:
    """The linearizable reads of one request. They share read barriers, and requests to other nodes."""

    def __init__(self, reads: RecordReads) -> None:
        self._reads = reads
        self._current: dict[int, Shard[Records] | None] = {}
        """The local replica of each group whose read barrier the request has passed."""
        self._expected: dict[int, dict[tuple[bytes, str], None]] = {}
        self._fetched: dict[int, dict[tuple[bytes, str], Change | None]] = {}
        """The last response for each group."""
        self._refreshed: dict[bytes, int] = {}

    @property
    def fetches_ahead(self) -> bool:
        """Whether calls of `expect` can save requests."""
        return self._reads.groups.is_sparse

    def expect(self, key: bytes, document_id: str) -> None:
        """Announces a later `read`. Call it in the order of the reads."""
        if _can_exist(document_id):
            self._expected.setdefault(group_of(key), {})[key, document_id] = None

    async def read(self, key: bytes, document_id: str) -> Change | None:
        """Returns a document, or None if it does not exist. Raises ReplicaError."""
        number = group_of(key)
        if (replica := self._reads.local(key)) is not None and self._current.get(number) is not replica:
            replica = self._current[number] = await self._reads.read_barrier(key)
        if replica is not None:
            return replica.state.document(key, document_id)
        if not _can_exist(document_id):
            return None
        if (address := (key, document_id)) not in self._fetched.get(number, ()):
            await self._fetch(number, address)
        return self._fetched[number][address]

    async def _fetch(self, number: int, first: tuple[bytes, str]) -> None:
        expected = self._expected.get(number, {})
        expected.pop(first, None)
        addresses = [first, *islice(expected, FETCHED_DOCUMENTS_MAX - 1)]
        documents = await self._reads.groups.query(ReadDocuments(addresses))
        self._fetched[number] = fetched = dict(zip(addresses, documents, strict=False))
        for address in fetched:
            expected.pop(address, None)

    async def is_refreshed(self, key: bytes, document: Change) -> bool:
        """Returns whether an explicit refresh has followed the write of a document. Raises ReplicaError."""
        if (replica := self._reads.local(key)) is not None and self._current.get(group_of(key)) is replica:
            return document.sequence <= replica.state.header(key).refreshed
        if key not in self._refreshed:
            self._refreshed[key] = (await self._reads.headers([key]))[key].refreshed
        return document.sequence <= self._refreshed[key]
