"""Operator requests: lists a lock's holders and waiters, and forces releases."""

from collections import deque
from typing import TYPE_CHECKING

import msgspec
from grpc import StatusCode

from cluster.clients.kv import KvClient, prefix_end
from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.orrery.lock.v1 import lock_pb2
from runtime import Clock, Randomness
from services.lock import limits
from services.lock.limits import LockRequestError, invalid_argument
from services.lock.metrics import LockCounters
from services.lock.queue import QueueEntry, blockers_by_key, iter_holders
from services.lock.records import AUDIT, AuditRecord, check_name, decode_record, lock_name_of
from services.lock.store import read_lock_queue
from services.lock.validation import check_text

if TYPE_CHECKING:
    from cluster.users.access import Principal

FORCED_RELEASE_HOLDERS_MAX = 32
"""Maximum holders that one forced release removes. Each takes one transaction."""
_DEFAULT_LIST_PAGE = 1000
_DEFAULT_AUDIT_PAGE = 100


class LockAdmin:
    """Handles operator requests. Its methods raise LockRequestError or KvError."""

    def __init__(self, kv: KvClient, counters: LockCounters, clock: Clock, random: Randomness) -> None:
        self._kv = kv
        self._counters = counters
        self._clock = clock
        self._random = random

    async def inspect(self, request: lock_pb2.InspectRequest) -> lock_pb2.InspectResponse:
        check_name(request.name)
        entries = await self._read_queue(request.name)
        blockers = blockers_by_key(entries)
        return lock_pb2.InspectResponse(
            queue=[_entry_to_proto(entry, blockers.get(entry.key, b"")) for entry in entries]
        )

    async def list_locks(self, request: lock_pb2.ListRequest, client: "Principal | None") -> lock_pb2.ListResponse:
        """Lists the locks whose names start with `request.prefix`. Lock keys are recognized by their format.

        Other keys of kv count against the limit only for the operator. A user could otherwise learn their names from
        the page tokens, or from the positions at which pages end.
        """
        limit = request.limit or _DEFAULT_LIST_PAGE
        if limit > limits.LIST_PAGE_MAX:
            raise invalid_argument(f"limit is {limit}; at most {limits.LIST_PAGE_MAX}")
        check_text("prefix", request.prefix, limits.NAME_BYTES_MAX)
        prefix = request.prefix.encode()
        start = request.page_token or prefix or b"\0"
        if not start.startswith(prefix) or len(start) > 4 * limits.NAME_BYTES_MAX:
            raise invalid_argument("page_token does not belong to this prefix")
        end = prefix_end(prefix) if prefix else b"\0"
        entries: dict[str, int] = {}
        next_page_token = b""
        user = None if client is None or client.holds_cluster_key else client  # None is the operator.
        scan_limit = limit if user is None else 0
        scan = pb.RangeRequest(key=start, range_end=end, limit=scan_limit, keys_only=True)
        async for page in self._kv.pages(scan):
            for pair in page.kvs:
                name = lock_name_of(pair.key, pair.lease)
                if name is None or pair.key.startswith(b"orrery/lock/"):
                    continue
                if user is not None and not user.allows("read", name):
                    continue
                if not limit:
                    return _list_response(entries, pair.key)
                limit -= 1
                entries[name] = entries.get(name, 0) + 1
            next_page_token = page.kvs[-1].key + b"\0" if page.more else b""
        return _list_response(entries, next_page_token)

    async def force_release(self, request: lock_pb2.ForceReleaseRequest) -> lock_pb2.ForceReleaseResponse:
        """Removes the holders' entries, and writes an audit record with the operator and the reason."""
        check_name(request.name)
        check_text("who", request.who, limits.WHO_BYTES_MAX, needed=True)
        check_text("why", request.why, limits.WHY_BYTES_MAX, needed=True)
        queue = await self._read_queue(request.name)
        holders = list(iter_holders(queue))
        if request.token:
            holders = [entry for entry in holders if entry.create_revision == request.token]
        if not holders:
            which = f"with token {request.token}" if request.token else "at all"
            raise LockRequestError(StatusCode.NOT_FOUND, f"{request.name!r} has no holder {which}")
        response = lock_pb2.ForceReleaseResponse()
        # Remove each holder and write its audit record in one transaction, so that no removal goes unrecorded.
        for entry in holders[:FORCED_RELEASE_HOLDERS_MAX]:
            record = AuditRecord(
                name=request.name,
                token=entry.create_revision,
                session_id=entry.lease,
                owner=entry.owner,
                who=request.who,
                why=request.why,
                wall_ms=int(self._clock.wall_s() * 1000),
            )
            if await self._remove_entry_with_audit(entry, record):
                self._counters.forced += 1
                response.released.append(_audit_record_to_proto(record))
        await self._trim_audit_log()
        return response

    async def list_forced_releases(
        self, request: lock_pb2.ListForcedReleasesRequest
    ) -> lock_pb2.ListForcedReleasesResponse:
        limit = request.limit or _DEFAULT_AUDIT_PAGE
        if limit > limits.AUDIT_PAGE_MAX:
            raise invalid_argument(f"limit is {limit}; at most {limits.AUDIT_PAGE_MAX}")
        if request.name:
            check_name(request.name)
        newest: deque[lock_pb2.ForcedRelease] = deque(maxlen=limit)
        async for page in self._kv.pages(pb.RangeRequest(key=AUDIT, range_end=prefix_end(AUDIT))):
            for pair in page.kvs:
                record = decode_record(pair.value, AuditRecord)
                if record is not None and request.name in ("", record.name):
                    newest.append(_audit_record_to_proto(record))
        return lock_pb2.ListForcedReleasesResponse(records=reversed(newest))

    async def _read_queue(self, name: str) -> list[QueueEntry]:
        snapshot = await read_lock_queue(self._kv, name, with_modes=True)
        return snapshot.entries

    async def _remove_entry_with_audit(self, entry: QueueEntry, record: AuditRecord) -> bool:
        audit_key = AUDIT + b"%016x-%b" % (record.wall_ms, self._random.bytes(4).hex().encode())
        unchanged = pb.Compare(
            key=entry.key, target=pb.Compare.CREATE, result=pb.Compare.EQUAL, create_revision=entry.create_revision
        )
        answer = await self._kv.txn(
            pb.TxnRequest(
                compare=[unchanged],
                success=[
                    pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=entry.key)),
                    pb.RequestOp(request_put=pb.PutRequest(key=audit_key, value=msgspec.json.encode(record))),
                ],
                failure=[pb.RequestOp(request_range=pb.RangeRequest(key=audit_key))],
            )
        )
        # If the audit record already exists, an earlier attempt of this transaction succeeded.
        return answer.response.succeeded or bool(answer.response.responses[0].response_range.kvs)

    async def _trim_audit_log(self) -> None:
        counted = await self._kv.range(pb.RangeRequest(key=AUDIT, range_end=prefix_end(AUDIT), count_only=True))
        surplus = counted.count - limits.AUDIT_RECORDS_MAX
        if surplus <= 0:
            return
        oldest = await self._kv.range(
            pb.RangeRequest(key=AUDIT, range_end=prefix_end(AUDIT), limit=surplus + 1, keys_only=True)
        )
        end = oldest.kvs[-1].key
        delete = pb.DeleteRangeRequest(key=AUDIT, range_end=end)
        await self._kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_delete_range=delete)]))


def _list_response(entries: dict[str, int], next_page_token: bytes) -> lock_pb2.ListResponse:
    listed = [lock_pb2.Listed(name=name, places=count) for name, count in entries.items()]
    return lock_pb2.ListResponse(locks=listed, next_page_token=next_page_token)


def _entry_to_proto(entry: QueueEntry, blocker: bytes) -> lock_pb2.Place:
    return lock_pb2.Place(
        key=entry.key,
        session_id=entry.lease,
        token=entry.create_revision,
        mode="foreign" if entry.foreign else entry.mode,
        granted=not blocker,
        waits_for=blocker,
        owner=entry.owner,
        holds=len(entry.holds),
        permits=entry.permits if entry.mode == "semaphore" else 0,
        limit=entry.limit if entry.mode == "semaphore" else 0,
    )


def _audit_record_to_proto(record: AuditRecord) -> lock_pb2.ForcedRelease:
    return lock_pb2.ForcedRelease(**msgspec.structs.asdict(record))
