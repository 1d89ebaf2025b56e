"""Evaluates Consul's key-value operations against the replica, without I/O.

A `Transaction` records the revision of each record that it reads, and buffers its writes. kv applies the writes only if
those records are unchanged, so a stale replica causes a retry and never a wrong result.
"""

from msgspec.structs import replace

from cluster.clients.kv import prefix_end
from cluster.clients.kv.free_space import HAS_FREE_SPACE
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.registry.interface import OperationFailed
from services.registry.keyvalue import records
from services.registry.keyvalue.records import UNCOMMITTED, Entry
from services.registry.keyvalue.replica import KeyValueReplica
from services.registry.kv_store import ConditionalWrite

_MOD = pb.Compare.MOD
_VALUE = pb.Compare.VALUE
_EQUAL = pb.Compare.EQUAL
_LESS = pb.Compare.LESS


class Transaction:
    """The reads and writes of one request. Each operation sees the writes of the earlier ones."""

    def __init__(self, replica: KeyValueReplica) -> None:
        self.replica = replica
        self.read_prefixes: list[str] = []
        """The prefixes that were listed. The kv transaction starts with a read of the keys of each."""
        self._guards: dict[bytes, int] = {}
        """The modification revision that each record must have, or 0 if it must not exist."""
        self._replaced: list[bytes] = []
        """The entries that must exist and be replaceable, at any revision."""
        self._entries: dict[str, Entry | None] = {}
        """The written entries. None stands for a deletion."""
        self._deleted_prefixes: list[str] = []
        self._records: dict[bytes, pb.RequestOp] = {}
        """The writes of records other than entries."""
        self._needs_space = False
        """Whether a full disk must reject the writes. Deletions and releases of locks remain possible."""

    # ---- Consul's operations

    def get(self, key: str) -> Entry | None:
        if self._is_written(key):
            return self._entries.get(key)
        entry = self.replica.entries.get(key)
        self.guard(records.KEYS + key.encode(), 0 if entry is None else entry.modify_index)
        return entry

    def get_tree(self, prefix: str) -> list[Entry]:
        self.read_prefixes.append(prefix)
        entries = self.replica.list_entries(prefix)
        if not self.has_writes:
            return entries
        entries = [entry for entry in entries if not self._is_written(entry.key)]
        entries += [entry for entry in self._entries.values() if entry is not None and entry.key.startswith(prefix)]
        return sorted(entries, key=lambda entry: entry.key)

    def set(self, key: str, value: bytes, flags: int) -> Entry:
        """Writes a value. As in Consul, the key stays locked, but its lock index restarts at 0."""
        existing = self.get(key)
        session = "" if existing is None else existing.session
        self._needs_space = True
        return self._write(Entry(key, value, flags, 0, session), existing)

    def overwrite(self, key: str, value: bytes, flags: int) -> None:
        """Writes a value like `set`, but concurrent writes to an unlocked key do not conflict with each other."""
        existing = self.replica.entries.get(key)
        if existing is None or not existing.is_replaceable:
            self.set(key, value, flags)
            return
        self._replaced.append(records.KEYS + key.encode())
        self._needs_space = True
        self._write(Entry(key, value, flags), existing)

    def check_and_set(self, key: str, value: bytes, flags: int, index: int) -> Entry | None:
        """Writes a value if the key's index is `index`, where 0 stands for no key. Otherwise returns None."""
        existing = self.get(key)
        current_index = 0 if existing is None else existing.modify_index
        return self.set(key, value, flags) if current_index == index else None

    def delete(self, key: str) -> None:
        if self.get(key) is not None:
            self._entries[key] = None

    def check_and_delete(self, key: str, index: int) -> bool:
        """Deletes a key. Returns False instead if it exists with another index."""
        existing = self.get(key)
        if existing is not None and existing.modify_index != index:
            return False
        self.delete(key)
        return True

    def delete_tree(self, prefix: str) -> None:
        self._entries = {key: entry for key, entry in self._entries.items() if not key.startswith(prefix)}
        if not prefix.startswith(tuple(self._deleted_prefixes)):
            self._deleted_prefixes = [other for other in self._deleted_prefixes if not other.startswith(prefix)]
            self._deleted_prefixes.append(prefix)

    def is_delayed(self, key: str) -> bool:
        """Returns whether a lock delay is in effect for `key`. The caller checks this before `lock`."""
        delay = self.replica.delays.get(key)
        self.guard(records.DELAYS + key.encode(), 0 if delay is None else delay.revision)
        return self.replica.is_delayed(key)

    def lock(self, key: str, value: bytes, flags: int, session_id: str) -> Entry | None:
        """Locks a key and writes a value. Returns None if another session holds the lock. Raises OperationFailed."""
        self.require_session(session_id)
        existing = self.get(key)
        if existing is None:
            lock_index = 1
        elif not existing.session:
            lock_index = existing.lock_index + 1
        elif existing.session == session_id:
            lock_index = existing.lock_index
        else:
            return None
        self._needs_space = True
        return self._write(Entry(key, value, flags, lock_index, session_id), existing)

    def unlock(self, key: str, value: bytes, flags: int, session_id: str) -> Entry | None:
        """Unlocks a key and writes a value. Returns None unless the session holds the lock. Raises OperationFailed."""
        if not session_id:
            raise OperationFailed("missing session")
        existing = self.get(key)
        if existing is None or existing.session != session_id:
            return None
        return self._write(Entry(key, value, flags, existing.lock_index), existing)

    def require_session(self, session_id: str) -> None:
        """Makes the transaction depend on a session being valid. Raises OperationFailed if it is not."""
        if not session_id:
            raise OperationFailed("missing session")
        check_session_id(session_id)
        if not self.replica.is_valid(session_id):
            raise OperationFailed(f'invalid session "{session_id}"')
        self.guard(records.LIVE + session_id.encode(), self.replica.sessions[session_id].revision)

    def _write(self, entry: Entry, existing: Entry | None) -> Entry:
        """Writes an entry and returns it. As in Consul, a write that changes nothing keeps the index."""
        if existing is not None:
            entry = replace(entry, create_index=existing.create_index, is_recreated=existing.is_recreated)
            if entry == replace(existing, modify_index=UNCOMMITTED):
                return existing
        elif self._is_written(entry.key):
            entry = replace(entry, is_recreated=True)
        self._entries[entry.key] = entry
        return entry

    def _is_written(self, key: str) -> bool:
        return key in self._entries or key.startswith(tuple(self._deleted_prefixes))

    # ---- records in kv

    def guard(self, key: bytes, revision: int) -> None:
        """Makes the transaction depend on a record's modification revision, where 0 stands for no record."""
        self._guards[key] = revision

    def put_record(self, key: bytes, value: bytes, lease: int = 0) -> None:
        self._records[key] = pb.RequestOp(request_put=pb.PutRequest(key=key, value=value, lease=lease))

    def delete_record(self, key: bytes) -> None:
        self._records[key] = pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))

    @property
    def has_writes(self) -> bool:
        return bool(self._entries or self._deleted_prefixes or self._records)

    def roll_back(self) -> None:
        self._entries.clear()
        self._deleted_prefixes.clear()
        self._records.clear()

    def to_write(self) -> ConditionalWrite:
        """Returns the kv transaction that commits the writes."""
        request = pb.TxnRequest()
        if self._needs_space:
            request.compare.append(HAS_FREE_SPACE)
        for key, revision in self._guards.items():
            request.compare.add(key=key, target=_MOD, result=_EQUAL, mod_revision=revision)
        for key in self._replaced:
            request.compare.add(key=key, target=_VALUE, result=_LESS, value=records.NOT_REPLACEABLE)
        for prefix in self.read_prefixes:
            # A comparison cannot detect a deleted key, so the transaction also returns the keys that exist.
            start = records.KEYS + prefix.encode()
            end = prefix_end(start)
            unseen_revision = self.replica.keys_index + 1
            request.compare.add(key=start, range_end=end, target=_MOD, result=_LESS, mod_revision=unseen_revision)
            request.success.add(request_range=pb.RangeRequest(key=start, range_end=end, keys_only=True))
        for prefix in self._deleted_prefixes:
            self._add_tree_deletion(request, prefix)
        written = set(self._records)
        for name, entry in self._entries.items():
            key = records.KEYS + name.encode()
            written.add(key)
            if entry is None:
                request.success.add().request_delete_range.key = key
            else:
                put = request.success.add().request_put
                put.key = key
                put.value = records.encode_entry(entry)
        request.success.extend(self._records.values())
        has_ranges = bool(self.read_prefixes or self._deleted_prefixes)
        return ConditionalWrite(request, written, written | self._guards.keys(), is_alone=has_ranges)

    def _add_tree_deletion(self, request: pb.TxnRequest, prefix: str) -> None:
        """Deletes the ranges between the prefix's written keys, because kv rejects a put within a deleted range."""
        start = records.KEYS + prefix.encode()
        end = prefix_end(start)
        for name in sorted(name for name in self._entries if name.startswith(prefix)):
            key = records.KEYS + name.encode()
            if start < key:
                request.success.add(request_delete_range=pb.DeleteRangeRequest(key=start, range_end=key))
            start = key + b"\0"
        request.success.add(request_delete_range=pb.DeleteRangeRequest(key=start, range_end=end))


def check_session_id(session_id: str) -> None:
    """Raises OperationFailed unless the ID has the form of a UUID."""
    if len(session_id.encode()) != 36:
        raise OperationFailed("failed session lookup: index error: UUID must be 36 characters")
