"""A checkpoint of the key index, stored in the engine so that startup need not read all records.

    0xff "index" revision number    a KeyIndexPart: some live keys, or some deleted keys with history
    0xff "gone" record's key        a tombstone written after the checkpoint that compaction has removed

The current index is the checkpoint plus the later records, which are the last ones in the engine; a key's newest record
determines its state. Only a tombstone can be removed together with all earlier records of its key, so a copy of it is
kept. A new checkpoint is written when replaying the later records would take too long.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from heapq import merge
from itertools import islice

import msgspec

from cluster.pb.orrery.kv.v1.stored_pb2 import StoredState
from cluster.replica.engine_state import ThrottledEngine
from services.kv.backend.records import RECORD_KEYS_END, REMOVED_TOMBSTONE_PREFIX, STATE_KEY, BatchedRecords
from services.kv.mvcc.history import KeyHistory
from services.kv.mvcc.index_builder import IndexRows, KeyIndexBuilder, batch_records
from services.kv.mvcc.packed_index import PackedKeys, pack_leaves
from services.kv.mvcc.revision import is_record_key, main_revision, revision_start_key
from services.kv.mvcc.store import MvccStore
from storage.engine import Operation, WriteBatch
from structures.btree import BTree, BTreeBuilder

INDEX_PREFIX = RECORD_KEYS_END + b"index"
PART_BYTES = 8 << 10
"""The approximate size of each engine value into which the key index checkpoint is split."""
RECORDS_MIN = 100_000
"""The number of records that startup may replay regardless of the key count: about a second of work."""
KEYS_PER_REPLAYED_RECORD = 8
"""The number of keys whose checkpoint costs as much as replaying one record. It limits replay at startup."""
KEYS_AT_ONCE = 1000


class KeyIndexPart(msgspec.Struct, array_like=True):
    """One stored piece of a key index checkpoint: consecutive B-tree leaves of live or of deleted keys."""

    exist: bool
    """Whether this part of the key index holds live keys rather than deleted ones."""
    leaves: list[PackedKeys]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(KeyIndexPart).decode


class IndexCheckpoint:
    """Reads and writes the checkpoint of the MVCC key index that is stored in a storage engine."""

    def __init__(self, paced: ThrottledEngine) -> None:
        self.paced = paced
        self.records = BatchedRecords(paced)
        self.revision = 0
        """The revision of the checkpoint; 0 if there is none."""
        self._part_keys: list[bytes] = []
        """The engine keys of the current checkpoint's parts."""
        self._obsolete_keys: list[bytes] = []
        """The engine keys of parts that belong to an older or an incomplete checkpoint."""

    # ---- writing

    def is_due(self, store: MvccStore) -> bool:
        """Returns whether replaying the records since the checkpoint would take too long."""
        key_count = len(store.live) + len(store.dead)
        replay_records_max = max(RECORDS_MIN, key_count // KEYS_PER_REPLAYED_RECORD)
        return self.records.written >= replay_records_max

    async def write_checkpoint(self, store: MvccStore) -> None:
        """Checkpoints the current index. Batches may be applied meanwhile, but no command may be partly applied."""
        records = self.records
        revision = store.revision
        bound = revision_start_key(store.revision + 1)
        parts = _split_into_parts(((True, store.live.clone()), (False, store.dead.clone())), bound)
        records.written = 0
        records.kept_from = records.kept_from or bound
        await self._delete_keys(self._obsolete_keys)
        # The new parts count as obsolete until the checkpoint is complete, so that a retry deletes them.
        part_keys = self._obsolete_keys = []
        for number, part in enumerate(parts):
            part_key = INDEX_PREFIX + revision_start_key(revision) + b"%08x" % number
            part_keys.append(part_key)
            await self._write_batch([(part_key, _encode(part))])
        # The engine preserves write order, so all parts are durable if this is.
        state = StoredState.FromString(self.paced.get(STATE_KEY) or b"")
        state.indexed_revision = self.revision = revision
        records.kept_from = bound
        self._obsolete_keys = self._part_keys
        self._part_keys = part_keys
        await self._write_batch([(STATE_KEY, state.SerializeToString())])
        await self._delete_keys(self._obsolete_keys)
        self._obsolete_keys = []
        await self._delete_tombstone_copies(bound)

    async def _delete_tombstone_copies(self, bound: bytes) -> None:
        """Deletes the copies of removed tombstones before the record key `bound`, which the checkpoint covers."""
        low = REMOVED_TOMBSTONE_PREFIX
        high = REMOVED_TOMBSTONE_PREFIX + bound
        while True:
            names = [name for name, _ in islice(self.paced.scan(low, high), KEYS_AT_ONCE)]
            if not names:
                return
            await self._delete_keys(names)
            low = names[-1] + b"\0"

    async def _delete_keys(self, names: list[bytes]) -> None:
        await self._write_batch([(name, None) for name in names])

    async def _write_batch(self, operations: list[tuple[bytes, Operation]]) -> None:
        batch = WriteBatch()
        batch.operations = operations
        self.paced.write(batch)
        if self.paced.must_pause:
            await self.paced.pause()
        await asyncio.sleep(0)

    # ---- reading

    async def load_index(self, store: MvccStore, revision: int, end: bytes | None) -> None:
        """Builds the index of `store` from the checkpoint at `revision` (0: none) and the later records before `end`.

        The store's leases must already be loaded. Raises ValueError.
        """
        leased = await self._read_parts(store, revision)
        if not revision:
            builder = KeyIndexBuilder()
            async for rows in self._parse_rows(self.records.scan(None, end)):
                builder.add(rows)
            await builder.finish(store)
            return
        self.records.kept_from = revision_start_key(revision + 1)
        self.revision = revision
        removed_tombstones = self.paced.scan(
            REMOVED_TOMBSTONE_PREFIX + self.records.kept_from, REMOVED_TOMBSTONE_PREFIX + RECORD_KEYS_END
        )
        copies = ((name.removeprefix(REMOVED_TOMBSTONE_PREFIX), record) for name, record in removed_tombstones)
        later_records = merge(self.records.scan(self.records.kept_from, end), copies)
        async for rows in self._parse_rows(later_records):
            for row in zip(*rows, strict=True):
                store.index_parsed_record(*row)
            leased += [key for key, lease in zip(rows.keys, rows.leases, strict=True) if lease]
        store.attach_leases(sorted(set(leased)))
        for number, (key, history) in enumerate(list(store.dead.items())):
            if number % KEYS_AT_ONCE == 0:
                await asyncio.sleep(0)
            # Compaction may have removed all the key's records since the checkpoint.
            newest = history.records[-1]
            if main_revision(newest) < store.compact_revision and self.records.get(newest) is None:
                store.dead.delete(key)

    async def _read_parts(self, store: MvccStore, revision: int) -> list[bytes]:
        """Loads the checkpoint at `revision` into `store`, and returns its keys that have leases."""
        live: BTreeBuilder[bytes, KeyHistory] = BTreeBuilder()
        dead: BTreeBuilder[bytes, KeyHistory] = BTreeBuilder()
        leased: list[bytes] = []
        for name, data in self.paced.scan(INDEX_PREFIX, INDEX_PREFIX + RECORD_KEYS_END):
            is_current = revision != 0 and name.startswith(INDEX_PREFIX + revision_start_key(revision))
            if not is_current:
                self._obsolete_keys.append(name)
                continue
            self._part_keys.append(name)
            part = _decode(data)
            builder = live if part.exist else dead
            for leaf in part.leaves:
                builder.add_packed(leaf)
                if leaf.is_leased:
                    keys, histories = leaf.unpack()
                    leased += [key for key, history in zip(keys, histories, strict=True) if history.lease]
            await asyncio.sleep(0)
        store.live = live.finish()
        store.dead = dead.finish()
        return leased

    async def _parse_rows(self, records: Iterable[tuple[bytes, bytes]]) -> AsyncIterator[IndexRows]:
        for names, values in batch_records(records):
            if not all(map(is_record_key, names)):
                raise ValueError("an invalid record key")
            self.records.written += len(names)
            yield IndexRows.from_records(names, values)
            await asyncio.sleep(0)


def _split_into_parts(trees: Iterable[tuple[bool, BTree[bytes, KeyHistory]]], bound: bytes) -> Iterator[KeyIndexPart]:
    """Packs key index trees into parts of about PART_BYTES. Each tree's flag says if its keys are live."""
    for exist, tree in trees:
        part = KeyIndexPart(exist, [])
        size = 0
        for leaf in pack_leaves(tree, bound):
            part.leaves.append(leaf)
            size += len(leaf.data)
            if size >= PART_BYTES:
                yield part
                part = KeyIndexPart(exist, [])
                size = 0
        if part.leaves:
            yield part
