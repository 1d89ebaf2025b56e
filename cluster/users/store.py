"""Reads and changes the user store in kv's system group.

A change is one transaction, conditional on the store's version, so concurrent changes are serializable. Each process
reports the version that it has applied and saved. A change is confirmed once all processes have reported it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Generic, NamedTuple, TypeAlias, TypeVar

import grpc
import msgspec

from cluster.clients.kv import KvClient, KvError, KvUnavailable, prefix_end
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.users.changes import Change
from cluster.users.directory import VERSION_KEY, Directory
from cluster.users.records import FORMAT
from runtime import Clock, Randomness

PREFIX = b"users/records/"
APPLIED_PREFIX = b"users/applied/"
AUDIT_PREFIX = b"users/audit/"
AUDIT_ENTRIES_MAX = 10_000
"""The number of most recent changes that the audit log keeps."""
SUMMARY_CHARACTERS_MAX = 500
ATTEMPTS_MAX = 32
CONFIRM_S_MAX = 2.0
CONFIRM_POLL_S = 0.02

T = TypeVar("T")
Edit: TypeAlias = Callable[[Change], Awaitable[T] | T]
"""A function that makes the edits of one change. A long one is a coroutine, so that it can yield."""


class ChangeEntry(msgspec.Struct, frozen=True):
    """The audit log's entry for one change."""

    version: int
    time_s: float
    actor: str
    summary: str
    nonce: bytes
    """A random value by which the writer recognizes its own transaction after a lost response."""


class Committed(NamedTuple, Generic[T]):
    """The result of an edit function, and the version of the store that contains its change."""

    result: T
    version: int


class UserStore:
    """A client of the user store. All methods raise KvError if kv is unavailable."""

    def __init__(self, kv: KvClient, clock: Clock, random: Randomness) -> None:
        """Creates a client. `kv` must be connected to kv's peer ports."""
        self.kv = kv
        self._clock = clock
        self._random = random

    async def read(self, prefix: bytes = PREFIX) -> tuple[dict[bytes, bytes], int]:
        """Returns the values under a prefix by relative key, and kv's revision. The read is linearizable."""
        values: dict[bytes, bytes] = {}
        revision = 0
        async for page in self.kv.pages(pb.RangeRequest(key=prefix, range_end=prefix_end(prefix))):
            revision = revision or page.header.revision
            values |= {pair.key.removeprefix(prefix): pair.value for pair in page.kvs}
        return values, revision

    async def load(self) -> Directory:
        """Returns the current users and roles."""
        values, _ = await self.read()
        return Directory(values)

    async def commit(self, edit: Edit[T], *, actor: str, scope: str = "") -> Committed[T]:
        """Commits the edits that `edit` makes. It is called again after a conflict. Raises ChangeRejected."""
        for _ in range(ATTEMPTS_MAX):
            values, revision = await self.read()
            change = Change(Directory(values), self._random, scope)
            edited = edit(change)
            result = await edited if isinstance(edited, Awaitable) else edited
            if not change.writes:
                return Committed(result, change.directory.version)
            change.check_limits()
            if await self._try_commit(change, revision, actor):
                return Committed(result, change.directory.version + 1)
            backoff_s = self._random.bytes(1)[0] / 5000  # Up to 51 ms.
            await asyncio.sleep(backoff_s)
        raise KvUnavailable(grpc.StatusCode.UNAVAILABLE, "too many concurrent changes to users", definite=True)

    async def _try_commit(self, change: Change, revision: int, actor: str) -> bool:
        """Writes the change and its audit entry. Returns False if the store has changed since `revision`."""
        version = change.directory.version + 1
        summary = "; ".join(change.summary)[:SUMMARY_CHARACTERS_MAX]
        now_s = self._clock.wall_s()
        nonce = self._random.bytes(8)
        entry = FORMAT + msgspec.msgpack.encode(ChangeEntry(version, now_s, actor, summary, nonce))
        audit_key = AUDIT_PREFIX + b"%05d" % (version % AUDIT_ENTRIES_MAX)
        writes = {PREFIX + key: value for key, value in change.writes.items()}
        writes |= {PREFIX + VERSION_KEY: b"%d" % version, audit_key: entry}
        is_unchanged = pb.Compare(
            key=PREFIX + VERSION_KEY, target=pb.Compare.MOD, result=pb.Compare.LESS, mod_revision=revision + 1
        )
        request = pb.TxnRequest(
            compare=[is_unchanged],
            success=[_write_operation(key, value) for key, value in writes.items()],
            failure=[pb.RequestOp(request_range=pb.RangeRequest(key=audit_key))],
        )
        response = (await self.kv.txn(request)).response
        if response.succeeded:
            return True
        # If the response to an earlier attempt was lost, the audit entry shows that the change was committed.
        audit_pairs = response.responses[0].response_range.kvs
        return any(pair.value == entry for pair in audit_pairs)

    async def report_applied(self, node: str, version: int) -> None:
        """Records that a process enforces `version`, and will not use an older one after a restart."""
        write = _write_operation(APPLIED_PREFIX + node.encode(), b"%d" % version)
        await self.kv.txn(pb.TxnRequest(success=[write]))

    async def confirm(self, version: int, nodes: Iterable[str], within_s: float = CONFIRM_S_MAX) -> list[str]:
        """Waits until `nodes` have applied `version`. Returns those that have not done so after `within_s`."""
        pending = list(nodes)
        with suppress(TimeoutError, KvError):
            async with asyncio.timeout(within_s):
                while pending:
                    applied, _ = await self.read(APPLIED_PREFIX)
                    pending = [node for node in pending if int(applied.get(node.encode(), b"-1")) < version]
                    await asyncio.sleep(CONFIRM_POLL_S if pending else 0)
        return pending

    async def recent_changes(self) -> list[ChangeEntry]:
        """Returns the audit log's entries for changes, oldest first."""
        values, _ = await self.read(AUDIT_PREFIX)
        payloads = [value.removeprefix(FORMAT) for value in values.values() if value.startswith(FORMAT)]
        entries = [msgspec.msgpack.decode(payload, type=ChangeEntry) for payload in payloads]
        return sorted(entries, key=lambda entry: entry.version)


def _write_operation(key: bytes, value: bytes | None) -> pb.RequestOp:
    if value is None:
        return pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=key))
    return pb.RequestOp(request_put=pb.PutRequest(key=key, value=value))
