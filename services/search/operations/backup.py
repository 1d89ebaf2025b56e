"""The backup of the search service. The full-text indexes are not included, because a restored node rebuilds them.

An alias is written after its documents, and a mapping before them. The catalog is therefore read twice: the backup has
the indexes and aliases from before the documents were read, with the mappings from afterwards.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing
from functools import partial

import msgspec
from msgspec.structs import replace

from cluster.raft.driver.snapshots import SnapshotStore
from cluster.replica.bootstrap import BootstrapState
from cluster.replica.command_machine import StructStateMachine
from cluster.replica.commands import encode
from cluster.replica.record_machine import decode_snapshot_records
from cluster.replica.sessions import DeduplicationTable
from plugin.backup.concurrency import run_concurrently
from plugin.backup.files import BackupWriter, GroupRecord, read_stream_from_disk, write_stream_to_disk
from plugin.backup.service import ServiceBackup
from plugin.backup.source import PeerClient
from plugin.errors import OperatorError
from runtime import Disk
from services.search.catalog.model import Catalog, Index, SkipVersions, raise_primary_term
from services.search.store.records import Header

CATALOG_GROUP = 1
ATTEMPTS_MAX = 5
"""Maximum backup attempts. An attempt fails if the documents of a deleted index are dropped before it has read them."""
PRIMARY_TERMS_AHEAD = 100
"""The terms that a restore skips. The old cluster can have been recovered after the backup."""
_CATALOG_FILE = "search-catalog"
_HEADER_PREFIX = b"h"
"""The start of the key of a shard's header in the records."""


class SearchBackup(ServiceBackup):
    """Backs up the catalog and the documents, so that every index has its documents and every document its mapping."""

    async def back_up(self, source: PeerClient, backup: BackupWriter, scratch: Disk) -> dict[int, GroupRecord]:
        for attempt in range(1, ATTEMPTS_MAX + 1):
            backup.begin_service()
            groups = [group for group in await source.list_groups() if group != CATALOG_GROUP]
            first_record, before = await self._read_catalog(source, scratch)
            records = await self._back_up_documents(source, backup, groups)
            last_record, after = await self._read_catalog(source, scratch)
            incomplete = await self._incomplete_indexes(before, after, backup, records, scratch)
            # The last attempt records the deletions, because short-lived indexes would otherwise prevent every backup.
            can_omit = attempt == ATTEMPTS_MAX and not any(before.indexes[name].aliases for name in incomplete)
            if incomplete and not can_omit:
                continue
            catalog = _merge_catalogs(before, after, omitted=incomplete)
            await backup.add_file(last_record.file, _snapshot_file(scratch, catalog))
            started_ms, _ = first_record.taken_ms
            _, ended_ms = last_record.taken_ms
            return {CATALOG_GROUP: replace(last_record, taken_ms=(started_ms, ended_ms)), **records}
        raise OperatorError("search indexes keep being deleted before the backup can read them; try again")

    async def transform_snapshots_for_restore(self, seeds: list[BootstrapState], taken_ms: int) -> list[BootstrapState]:
        if self.is_exact:
            return seeds
        return [await _with_later_primary_term(seed) if seed.group == CATALOG_GROUP else seed for seed in seeds]

    def recovery_commands(self, group: int) -> Sequence[bytes]:
        return [encode(SkipVersions())] if group == CATALOG_GROUP else []

    async def _back_up_documents(
        self, source: PeerClient, backup: BackupWriter, groups: list[int]
    ) -> dict[int, GroupRecord]:
        """Reads the groups concurrently, so that all snapshots begin right after the catalog's, however large."""
        records: dict[int, GroupRecord] = {}

        async def read(group: int) -> None:
            records[group] = await self.back_up_group(source, group, backup.add_file)

        await run_concurrently(map(read, groups))
        return dict(sorted(records.items()))

    async def _read_catalog(self, source: PeerClient, scratch: Disk) -> tuple[GroupRecord, Catalog]:
        record = await self.back_up_group(source, CATALOG_GROUP, partial(_download_catalog, scratch))
        _, state = await self.open_snapshot_file(scratch, _CATALOG_FILE, CATALOG_GROUP)
        return record, await _decode_catalog(state())

    async def _incomplete_indexes(
        self, before: Catalog, after: Catalog, backup: BackupWriter, records: Mapping[int, GroupRecord], scratch: Disk
    ) -> set[str]:
        """Returns the names of the indexes that were deleted during the backup, and whose documents it may lack."""
        remaining_ids = {index.id for index in after.indexes.values()}
        deleted = [index for index in before.indexes.values() if index.id not in remaining_ids]
        if not deleted:
            return set()
        headers = await self._read_headers(backup, records, scratch)
        return {index.name for index in deleted if not _is_complete(index, headers)}

    async def _read_headers(
        self, backup: BackupWriter, records: Mapping[int, GroupRecord], scratch: Disk
    ) -> dict[bytes, Header]:
        """Returns the header of each shard in the backup, by shard key."""
        headers: dict[bytes, Header] = {}
        for group, record in records.items():
            _, state = await self.read_group_snapshot(backup, group, record, scratch)
            async with aclosing(state()) as chunks:
                async for chunk in chunks:
                    headers |= _headers_in(chunk)
        return headers


def _headers_in(chunk: bytes) -> dict[bytes, Header]:
    headers = {}
    for key, value in decode_snapshot_records(chunk):
        if key.startswith(_HEADER_PREFIX):
            headers[key.removeprefix(_HEADER_PREFIX)] = msgspec.msgpack.decode(value, type=Header)
    return headers


def _merge_catalogs(before: Catalog, after: Catalog, *, omitted: set[str]) -> Catalog:
    """Returns the indexes, aliases and templates of `before`, with the mappings and settings of `after`."""
    later_by_id = {index.id: index for index in after.indexes.values()}
    indexes = {}
    for name, index in before.indexes.items():
        if name not in omitted:
            later = later_by_id.get(index.id, index)
            indexes[name] = replace(later, aliases=index.aliases, is_closed=index.is_closed)
    return Catalog(after.version, indexes, before.templates)


async def _decode_catalog(chunks: AsyncIterator[bytes]) -> Catalog:
    encoded = b"".join([chunk async for chunk in chunks])
    return msgspec.msgpack.decode(encoded, type=Catalog)


def _is_complete(index: Index, headers: Mapping[bytes, Header]) -> bool:
    """Returns whether all shards of an index still existed, and had only documents that this entry maps.

    A shard that was never written cannot be distinguished from a dropped one.
    """
    return all(key in headers and headers[key].mapping_version <= index.version for key in index.shard_keys)


async def _with_later_primary_term(seed: BootstrapState) -> BootstrapState:
    assert seed.state is not None
    catalog = await _decode_catalog(seed.state())
    raise_primary_term(catalog, PRIMARY_TERMS_AHEAD)

    async def state() -> AsyncGenerator[bytes, None]:
        for chunk in StructStateMachine(catalog).snapshot():
            yield chunk

    return seed._replace(state=state)


async def _download_catalog(scratch: Disk, name: str, pieces: AsyncIterator[bytes]) -> None:
    await write_stream_to_disk(pieces, scratch, _CATALOG_FILE)


async def _snapshot_file(scratch: Disk, catalog: Catalog) -> AsyncIterator[bytes]:
    """Yields a snapshot file of `catalog`, with the log position of the catalog that was downloaded last."""
    store = SnapshotStore(scratch, "search-merged")
    group, meta = await store.read_header(_CATALOG_FILE)
    await scratch.make_directory(f"search-merged/{group}")
    async with store.writer(group, meta) as writer:
        await writer.add(DeduplicationTable().encode())
        for chunk in StructStateMachine(catalog).snapshot():
            await writer.add(chunk)
    async for piece in read_stream_from_disk(scratch, store.path(group, meta)):
        yield piece
    await store.remove(group, meta)


BACKUP = SearchBackup
