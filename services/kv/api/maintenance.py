"""etcdserverpb.Maintenance: member status, alarms, hashes, snapshots and leadership transfer."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import closing

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from services.kv import errors
from services.kv.api.request_context import Context, RequestContext, abort_with_error
from services.kv.mvcc.etcd_file import SUM_BYTES, write_etcd_file
from services.kv.mvcc.revision_hash import RevisionHash, hash_records
from services.kv.reclaimer import HistoryReclaimer
from storage.bolt import bolt_file_size

LeaderTransfer = Callable[[int], Awaitable[None]]
"""A function that transfers leadership to the member with the given ID. Raises RequestRejected."""


class MaintenanceServicer:
    """Serves the applicable methods of etcd's Maintenance service."""

    downgrade = errors.NOT_SUPPORTED

    def __init__(
        self, calls: RequestContext, reclaimer: HistoryReclaimer, version: str, transfer_leader: LeaderTransfer
    ) -> None:
        """Creates the servicer. `version` is the reported etcd version, which clients use to detect features."""
        self._calls = calls
        self._reclaimer = reclaimer
        self._version = version
        self._transfer_leader = transfer_leader

    async def snapshot(self, request: pb.SnapshotRequest, context: Context) -> AsyncIterator[pb.SnapshotResponse]:
        """Streams this member's state as an etcd snapshot file. As in etcd, this works without a quorum."""
        store = self._calls.machine.store
        remaining_bytes = 0
        header = self._calls.header(store.revision)
        try:
            self._calls.check_leader(context)
            auth = self._calls.key_access.auth_buckets() if self._calls.key_access is not None else None
            with closing(write_etcd_file(store, self._calls.replica.status.applied_index, auth)) as chunks:
                for part in chunks:
                    if part:
                        if not remaining_bytes:  # The first chunk gives the size of the file.
                            remaining_bytes = bolt_file_size(part) + SUM_BYTES
                        remaining_bytes -= len(part)
                        yield pb.SnapshotResponse(
                            header=header, remaining_bytes=remaining_bytes, blob=part, version=self._version
                        )
                    if store.is_replaced:
                        raise errors.RequestRejected(errors.TIMED_OUT)
                    await asyncio.sleep(0)
        except errors.RequestRejected as refused:
            await abort_with_error(context, refused.refusal)

    async def alarm(self, request: pb.AlarmRequest) -> pb.AlarmResponse:
        """Lists alarms. The only one is NOSPACE, which cannot be disarmed and clears when there is free space."""
        if request.action == pb.AlarmRequest.ACTIVATE:
            raise errors.RequestRejected(errors.ALARM_NOT_SUPPORTED)
        if request.action not in (pb.AlarmRequest.GET, pb.AlarmRequest.DEACTIVATE):
            raise errors.RequestRejected(errors.INVALID_ALARM_ACTION)
        # etcd sends this through the log, and clients use it to check that the member can reach a quorum.
        await self._calls.read_barrier()
        response = pb.AlarmResponse(header=self._calls.header(self._calls.machine.store.revision))
        self._calls.quota.update_quota_status()
        identity = self._calls.identity
        full_members = self._calls.full_members
        for member in identity.members:
            is_self = member.id == identity.member.id
            is_disk_full = member.id in full_members or (is_self and self._calls.no_space_reason)
            is_requested = request.memberID in (0, member.id)  # 0 selects all members.
            if is_disk_full and is_requested:
                response.alarms.add(memberID=member.id, alarm=pb.NOSPACE)
        return response

    async def status(self, request: pb.StatusRequest) -> pb.StatusResponse:
        store = self._calls.machine.store
        status = self._calls.replica.status
        self._calls.quota.update_quota_status()
        error_messages = []
        if not status.leader:
            error_messages.append(errors.NO_LEADER.message)
        if no_space_reason := self._calls.no_space_reason:
            error_messages.append(no_space_reason)
        major_and_minor = self._version.split(".")[:2]
        return pb.StatusResponse(
            header=self._calls.header(store.revision),
            version=self._version,
            dbSize=store.engine.size_bytes,
            dbSizeInUse=store.used_bytes,
            leader=status.leader,
            raftIndex=status.commit_index,
            raftTerm=status.term,
            raftAppliedIndex=status.applied_index,
            errors=error_messages,
            storageVersion=".".join([*major_and_minor, "0"]),
            dbSizeQuota=self._calls.limits.quota_backend_bytes,
            downgradeInfo=pb.DowngradeInfo(),
        )

    async def defragment(self, request: pb.DefragmentRequest) -> pb.DefragmentResponse:
        """Handles Defragment by reclaiming free space now. It is never required, because freed space is reused."""
        await self._reclaimer.defragment()
        return pb.DefragmentResponse()

    async def hash(self, request: pb.HashRequest) -> pb.HashResponse:
        revision_hash = await self._hash_at_revision(0)
        return pb.HashResponse(header=self._calls.header(revision_hash.revision), hash=revision_hash.value)

    async def hash_kv(self, request: pb.HashKVRequest) -> pb.HashKVResponse:
        current = self._calls.machine.store.revision
        revision_hash = await self._hash_at_revision(request.revision)
        return pb.HashKVResponse(
            header=self._calls.header(current),
            hash=revision_hash.value,
            compact_revision=revision_hash.compact_revision,
            hash_revision=revision_hash.revision,
        )

    async def _hash_at_revision(self, revision: int) -> RevisionHash:
        steps = hash_records(self._calls.machine.store, max(0, revision))
        try:
            for revision_hash in steps:
                if revision_hash is not None:
                    return revision_hash
                await asyncio.sleep(0)
        finally:
            steps.close()
        raise AssertionError("the last step yields the hash")

    async def move_leader(self, request: pb.MoveLeaderRequest) -> pb.MoveLeaderResponse:
        if not self._calls.replica.leadership.is_self:
            raise errors.RequestRejected(errors.NOT_LEADER)
        if self._calls.identity.member_by_id(request.targetID) is None:
            raise errors.RequestRejected(errors.BAD_LEADER_TRANSFEREE)
        await self._transfer_leader(request.targetID)
        return pb.MoveLeaderResponse()
