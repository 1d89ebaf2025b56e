"""A long-running write transaction that lets reads run between its steps."""

from services.kv.mvcc.history import KeyHistory
from services.kv.mvcc.store import KvChange, MvccStore, WriteTransaction


class StagedTransaction(WriteTransaction):
    """A transaction whose writes are invisible until `commit`, because it modifies copies. No other writer may run.

    Two effects occur early: its records are in the engine, where readers stop at the store's revision; and the keys
    that it deletes are already detached from their leases.
    """

    __slots__ = ()

    def __init__(self, store: MvccStore) -> None:
        super().__init__(store)
        self.live = store.live.clone()
        self.dead = store.dead.clone()
        # Reclaiming would modify histories of which there are now two copies.
        store.pin_revision()

    def put(self, key: bytes, value: bytes, lease: int) -> None:
        """Writes a key. `lease` must be 0 or the ID of an existing lease."""
        keys = self.live if key in self.live else self.dead
        history = keys.get(key)
        if history is not None:
            keys.set(key, history.copy())
        super().put(key, value, lease)

    def mutable_history(self, history: KeyHistory) -> KeyHistory:
        """Returns a private copy of the revision history of a key that is being deleted."""
        return history.copy()

    def commit(self) -> list[KvChange]:
        """Publishes all writes atomically, and returns the changes."""
        self.store.live = self.live
        self.store.dead = self.dead
        self.store.unpin_revision()
        return super().commit()
