"""The metadata of kv's replicated state that is stored in the engine with the records, and how it is loaded.

    0xff "state"            StoredState: the applied log index, the revisions, the replica's metadata
    0xff "lease" id         LeaseTable.Lease, id as 8 bytes big-endian
    0xff "member" id        MemberAttributes
    0xff "cut off"          present while a large batch is being written in parts

Each applied batch rewrites the first key and any changed ones, atomically with its records. The key index and the keys
attached to leases are rebuilt from the records when the engine is opened, as in etcd, starting from the checkpoint in
`stored_index`.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from google.protobuf.message import DecodeError

from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes
from cluster.pb.orrery.kv.v1.snapshot_pb2 import LeaseTable as LeaseTableMessage
from cluster.pb.orrery.kv.v1.stored_pb2 import StoredState
from runtime.process import gc_paused
from services.kv.backend.records import PARTIAL_BATCH_KEY, RECORD_KEYS_END, STATE_KEY
from services.kv.backend.stored_index import IndexCheckpoint
from services.kv.mvcc.leases import Lease, LeaseTable
from services.kv.mvcc.revision import revision_start_key
from services.kv.mvcc.store import MvccStore
from storage.engine import EngineReader

FORMAT_VERSION = 1
LEASE_PREFIX = RECORD_KEYS_END + b"lease"
MEMBER_PREFIX = RECORD_KEYS_END + b"member"
_ID_BYTES = 8
_ID_MASK = (1 << (8 * _ID_BYTES)) - 1
COMMIT_BUCKETS_S = tuple(0.001 * 2**power for power in range(14))
"""etcd's histogram buckets for commit and sync durations: 1 ms to 8.2 s."""


@dataclass(frozen=True, slots=True)
class LoadedState:
    """The kv state (MVCC store, members and applied index) as loaded from a storage engine."""

    store: MvccStore
    members: dict[int, MemberAttributes]
    index: int
    """The applied log index; 0 if the engine was empty."""
    note: bytes
    """The replica's metadata, which is opaque to kv."""


class DamagedState(ValueError):
    """The engine's data passes its checksums but is not a valid kv state."""


async def load_state(index: IndexCheckpoint) -> LoadedState:
    """Loads the state from an engine. O(records) without a stored index. Raises DamagedState, Corruption."""
    engine = index.paced.engine
    data = engine.get(STATE_KEY)
    store = MvccStore(index.records, LeaseTable())
    if data is None:
        return LoadedState(store, {}, 0, b"")
    try:
        state = StoredState.FromString(data)
        if state.version != FORMAT_VERSION:
            raise DamagedState(f"the engine's state has format {state.version}; this version knows {FORMAT_VERSION}")
        if state.revision < 1 or not -1 <= state.compact_revision <= state.revision:
            raise DamagedState("the engine's revisions are invalid")
        store.restore_revisions(state.revision, state.compact_revision, state.reclaimed_to)
        store.leases.epoch = state.lessor_epoch
        for _, value in _scan_by_id(engine, LEASE_PREFIX):
            lease = LeaseTableMessage.Lease.FromString(value)
            store.leases.add(Lease(lease.id, lease.ttl_s, lease.remaining_ttl_s))
        # Ignore the records of a partly written batch. They are ahead of the state and will be replayed.
        has_partial_batch = engine.get(PARTIAL_BATCH_KEY) is not None
        end = revision_start_key(state.revision + 1) if has_partial_batch else None
        with gc_paused():
            await index.load_index(store, state.indexed_revision, end)
        members = {}
        for member_id, value in _scan_by_id(engine, MEMBER_PREFIX):
            members[member_id] = MemberAttributes.FromString(value)
    except DamagedState:
        raise
    except (DecodeError, ValueError) as error:
        raise DamagedState(f"the engine has invalid content: {error}") from error
    return LoadedState(store, members, state.applied_index, state.note)


def metadata_writes(
    store: MvccStore,
    members: dict[int, MemberAttributes],
    index: int,
    note: bytes,
    *,
    indexed_revision: int,
    leases_changed: Iterable[int],
    members_changed: Iterable[int],
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yields the metadata key writes for a write batch that ends at Raft log index `index`."""
    state = StoredState(
        version=FORMAT_VERSION,
        applied_index=index,
        revision=store.revision,
        compact_revision=store.compact_revision,
        lessor_epoch=store.leases.epoch,
        note=note,
        indexed_revision=indexed_revision,
        reclaimed_to=store.reclaimed_to,
    )
    yield STATE_KEY, state.SerializeToString()
    for lease_id in leases_changed:
        lease = store.leases.get(lease_id)
        serialized = None
        if lease is not None:
            message = LeaseTableMessage.Lease(id=lease.id, ttl_s=lease.ttl_s, remaining_ttl_s=lease.remaining_ttl_s)
            serialized = message.SerializeToString()
        yield LEASE_PREFIX + _encode_id(lease_id), serialized
    for member_id in members_changed:
        yield MEMBER_PREFIX + _encode_id(member_id), members[member_id].SerializeToString()


def _scan_by_id(reader: EngineReader, prefix: bytes) -> Iterator[tuple[int, bytes]]:
    for key, value in reader.scan(prefix, prefix + b"\xff" * (_ID_BYTES + 1)):
        yield int.from_bytes(key[len(prefix) :], "big"), value


def _encode_id(number: int) -> bytes:
    # Lease ids are int64 and may be negative in a request; the table is keyed by their two's complement.
    return (number & _ID_MASK).to_bytes(_ID_BYTES, "big")
