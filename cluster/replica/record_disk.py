"""On-disk storage of a record state: an LSM engine without its own WAL, because the Raft log serves as one."""

from collections.abc import AsyncIterator, Callable
from typing import Generic

from cluster.replica.engine_directory import EngineDirectory, open_or_rebuild
from cluster.replica.engine_state import EngineBackedState, ThrottledEngine
from cluster.replica.record_machine import RecordStateMachine, RecordStateT
from cluster.replica.record_state import METADATA_KEY, RecordEngine
from runtime import Runtime
from storage.engine import DurableEngine, WriteBatch
from storage.lsm.engine import LsmEngine
from storage.lsm.options import LsmOptions
from storage.lsm.table_reader import BlockCache

INDEX_BYTES = 8


class RecordDisk(EngineBackedState, Generic[RecordStateT]):
    """A replicated key-value state in an on-disk LSM engine, together with its state machine."""

    def __init__(self, home: EngineDirectory, kind: type[RecordStateT]) -> None:
        """Loads the applied index and replica metadata from the engine in `home`. Callers use `open` instead."""
        super().__init__(home, ThrottledEngine(home.engine))
        found = self.throttled.get(METADATA_KEY) or bytes(INDEX_BYTES)
        self.index = int.from_bytes(found[:INDEX_BYTES], "big")
        self.replica_metadata = found[INDEX_BYTES:]
        self.machine = RecordStateMachine(kind, self.throttled, self._fill_staging_engine)
        self.on_new_engine: Callable[[DurableEngine], None] = lambda engine: None
        """A callback that receives the engine of a snapshot, before the restore and again once it is active."""

    @staticmethod
    async def open(
        runtime: Runtime,
        directory: str,
        kind: type[RecordStateT],
        options: LsmOptions,
        cache: BlockCache,
        *,
        keep: bool,
        replaceable: bool,
    ) -> "RecordDisk[RecordStateT]":
        """Opens the stored state, or creates an empty one.

        Discards existing data if `keep` is false, and corrupt data if `replaceable` says that other members have a
        copy. Raises Corruption, OSError.
        """

        async def open_engine(path: str) -> DurableEngine:
            return await LsmEngine.open(
                runtime.disk,
                path,
                clock=runtime.clock,
                random=runtime.random,
                options=options,
                operator=kind.merge_operator,
                cache=cache,
            )

        async def open_directory(keep: bool) -> EngineDirectory:
            return await EngineDirectory.open(runtime.disk, directory, open_engine, keep=keep)

        return RecordDisk(await open_or_rebuild(open_directory, keep=keep, replaceable=replaceable), kind)

    def record_applied(self, index: int, note: Callable[[], bytes]) -> None:
        """Stores the applied `index` and the replica metadata from `note()`, after a batch's records."""
        self.throttled.engine.put(METADATA_KEY, index.to_bytes(INDEX_BYTES, "big") + note())

    async def commit_restore(self, index: int, note: bytes) -> None:
        """Durably replaces the old state with the restored one."""
        assert self.staging is not None, "nothing was restored"
        self.staging.engine.put(METADATA_KEY, index.to_bytes(INDEX_BYTES, "big") + note)
        await self.activate_staging()
        self.on_new_engine(self.throttled.engine)

    async def reset_replica_metadata(self, index: int) -> None:
        """Durably makes a copy of another group's engine the state of a new group at log `index`. Raises OSError."""
        self.index = index
        self.replica_metadata = b""
        self.record_applied(index, bytes)
        await self.persist()

    async def _fill_staging_engine(self, batches: AsyncIterator[WriteBatch]) -> RecordEngine:
        records = await self.create_staging()
        self.on_new_engine(records.engine)
        async for batch in batches:
            records.write(batch)
            if records.must_pause:
                await records.pause()
        return records
