"""On-disk storage for kv's state machine: `cluster.replica.interface.DurableState` over an engine.

durable = await OnDiskState.open(home, clock)
machine = KvStateMachine(backend=durable)
replica = await host.open_replica(GROUP, machine, durable)
"""

from collections.abc import AsyncIterator, Awaitable, Callable

from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes
from cluster.replica.engine_directory import EngineDirectory
from cluster.replica.engine_state import EngineBackedState, ThrottledEngine
from cluster.telemetry.series import Distribution
from runtime import Clock
from services.kv.backend.state import COMMIT_BUCKETS_S, LoadedState, load_state, metadata_writes
from services.kv.backend.stored_index import IndexCheckpoint
from services.kv.mvcc.snapshots import SnapshotReader
from services.kv.mvcc.store import MvccStore
from storage.engine import DurableEngine

RECLAIM_RECORDS_PER_BATCH = 64
"""The number of compacted MVCC records that reclamation examines after each applied batch."""


class OnDiskState(EngineBackedState):
    """Persists kv's state machine by writing each batch of applied commands to an on-disk storage engine."""

    def __init__(self, home: EngineDirectory, stored: IndexCheckpoint, clock: Clock, loaded: LoadedState) -> None:
        """Wraps state that is already loaded. Callers should use `open` instead."""
        super().__init__(home, stored.paced)
        self.commits = Distribution(COMMIT_BUCKETS_S)
        self._clock = clock
        self.stored = stored
        """The store of the kv records and of the most recent key index checkpoint."""
        self._restored: IndexCheckpoint | None = None
        """The store that holds a received snapshot, from `read_snapshot` until `commit_restore`; otherwise None."""
        self._retire: Callable[[], Awaitable[None]] | None = None
        """The function that removes the previous storage, from `switch_to_store` until `persist`; otherwise None."""
        self.store: MvccStore = loaded.store
        self.members: dict[int, MemberAttributes] = loaded.members
        self.index = loaded.index
        self.replica_metadata = loaded.note
        self._leases_changed: dict[int, None] = {}
        self._members_changed: dict[int, None] = {}

    @staticmethod
    async def open(home: EngineDirectory, clock: Clock) -> "OnDiskState":
        """Loads the stored state. `clock` times the commits. Raises DamagedState, Corruption."""
        stored = IndexCheckpoint(ThrottledEngine(home.engine))
        return OnDiskState(home, stored, clock, await load_state(stored))

    # ---- for the state machine

    def mark_lease_dirty(self, lease_id: int) -> None:
        self._leases_changed[lease_id] = None

    def mark_member_dirty(self, member_id: int) -> None:
        self._members_changed[member_id] = None

    async def read_snapshot(self, chunks: AsyncIterator[bytes]) -> tuple[MvccStore, dict[int, MemberAttributes]]:
        """Reads a snapshot into a new engine. `commit_restore` then durably replaces the old state with it.

        Raises ValueError without changing anything.
        """
        paced = await self.create_staging()
        restored = IndexCheckpoint(paced)
        reader = SnapshotReader(restored.records)
        async for chunk in chunks:
            reader.feed(chunk)
            # Write the records without metadata: the partial state takes effect only with `commit_restore`.
            restored.records.end_batch(())
            if paced.must_pause:
                await paced.pause()
        self.store, self.members = reader.finish()
        self._restored = restored
        return self.store, self.members

    # ---- DurableState

    def record_applied(self, index: int, note: Callable[[], bytes]) -> None:
        self._end_batch(self.stored, index, note())
        self.store.reclaim_history(RECLAIM_RECORDS_PER_BATCH)

    async def commit_restore(self, index: int, note: bytes) -> None:
        """Makes the state restored from a snapshot durable, and removes the previous state."""
        assert self._restored is not None, "nothing was restored"
        self._mark_all_dirty()
        self._end_batch(self._restored, index, note)
        await self.activate_staging()
        self.stored = self._restored
        self._restored = None

    def switch_to_store(
        self, store: MvccStore, members: dict[int, MemberAttributes], retire: Callable[[], Awaitable[None]]
    ) -> None:
        """Switches to `store` and `members`, whose records must already be in the engine.

        The next batch writes the metadata. Once the new state is durable, `retire` is called to remove the previous
        storage.
        """
        self.store = store
        self.members = members
        self._retire = retire
        store.engine = self.stored.records
        self._mark_all_dirty()

    async def persist(self) -> None:
        if self.stored.is_due(self.store):
            await self.stored.write_checkpoint(self.store)
        await super().persist()
        if self._retire is not None:
            # Remove the old storage before the Raft log can be compacted, because a restart would resume from it.
            await self._retire()
            self._retire = None

    async def flush(self, engine: DurableEngine) -> None:
        begin_s = self._clock.monotonic_s()
        await super().flush(engine)
        self.commits.add(self._clock.monotonic_s() - begin_s)

    def _mark_all_dirty(self) -> None:
        self._leases_changed = dict.fromkeys(lease.id for lease in self.store.leases)
        self._members_changed = dict.fromkeys(self.members)

    def _end_batch(self, stored: IndexCheckpoint, index: int, note: bytes) -> None:
        stored.records.end_batch(
            metadata_writes(
                self.store,
                self.members,
                index,
                note,
                indexed_revision=stored.revision,
                leases_changed=self._leases_changed,
                members_changed=self._members_changed,
            )
        )
        self._leases_changed = {}
        self._members_changed = {}
