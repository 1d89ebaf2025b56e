"""Keeps a replicated service writable while some members' disks are full, by moving leadership to the others.

A write needs only a majority, whichever member receives it. Writes are therefore rejected only if a full disk is needed
for that majority, and then by all members. A member with a full disk notifies the others periodically; while no disk is
full, there is no traffic.

Deleting an item takes space until a compaction, which may not fit. Such deletions are rejected in the same way once a
needed disk has little of its reserve left, so that a whole index or table can still be deleted.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable
from typing import TYPE_CHECKING, NamedTuple

import grpc
import grpc.aio
import msgspec
from msgspec.msgpack import Decoder

from cluster.replica.commands import encode
from cluster.service.free_space import FreeSpaceMonitor
from cluster.service.members import ClusterIdentity, Member

if TYPE_CHECKING:
    Context = grpc.aio.ServicerContext["DiskStatus", bool]

SERVICE = "orrery.cluster.v1.FullDisks"
METHOD = "Tell"
"""The RPC that reports disk status."""
POLL_INTERVAL_S = 1.0
RESPONSE_TIMEOUT_S = 1.0
FULL_REPORT_TTL_S = 10.0
FREE_REPORT_TTL_S = 30.0
"""Seconds for which an unresponsive member still counts as having free space, since it may be restarting."""
DELETION_RESERVE_SHARE = 0.75
"""The share of the reserve that deletions of single items may use."""

_log = logging.getLogger(__name__)


class DiskStatus(msgspec.Struct, frozen=True, array_like=True):
    """A member's report of its disk status."""

    member: int
    is_full: bool
    is_needed: bool
    """Whether the reporting member is needed for a quorum, because the others with free space are too few."""
    is_nearly_exhausted: bool = False
    """Whether the reporting member has no space for deletions of single items."""
    rejects_deletions: bool = False
    """Whether it is nearly exhausted, and the others that have space for them are too few."""


class _ReceivedStatus(NamedTuple):
    status: DiskStatus
    until_s: float


class FullDiskTracker:
    """One member's view of which disks are full, and of whether the service still accepts writes."""

    def __init__(
        self,
        identity: ClusterIdentity,
        space: FreeSpaceMonitor,
        groups: Callable[[], Iterable[Collection[int]]],
        channel: Callable[[int], grpc.aio.Channel | None],
        make_way: Callable[[], Awaitable[None]],
        reject_requests: Callable[[str], None],
        unflushed_bytes: Callable[[], int],
    ) -> None:
        """Creates the tracker. `space` monitors the local disk, and `channel` returns a channel to a member's internal
        port. `groups` returns the voters of each local Raft group, and `make_way` transfers their leadership.
        `reject_requests` redirects all clients to other members for the given reason, or stops doing so if the reason
        is empty. `unflushed_bytes` estimates the applied writes that are on the disk only in the log.
        """
        self.members: set[int] = set()
        """The IDs of the members with full disks, possibly including this one. The set is updated in place."""
        self.reject_reason = ""
        """The error message for rejecting writes that grow the state; empty while writes are accepted."""
        self.on_change: Callable[[str], None] = lambda reason: None
        """A callback that receives each new `reject_reason`."""
        self._identity = identity
        self._space = space
        self._groups = groups
        self._channel = channel
        self._transfer_leaderships = make_way
        self._reject_requests = reject_requests
        self._unflushed_bytes = unflushed_bytes
        self._is_needed = False
        """Whether the local disk is full and a local Raft group has no majority without it."""
        self._was_full = False
        """Whether the last poll found the local disk full. A peer's report can update `members` between polls."""
        self._reports: dict[int, _ReceivedStatus] = {}
        """The latest report of each other member whose disk is full, by member ID."""
        self._free_until_s: dict[int, float] = {}
        """The time until which each other member is assumed to have free disk space, by member ID."""
        self._changed = asyncio.Event()
        space.on_change = self._changed.set

    def deletion_reject_reason(self) -> str:
        """Returns the error message for rejecting deletions of single items; empty while they are accepted."""
        if not self.reject_reason:
            return ""
        reports = self._reports.values()
        if self._rejects_deletions() or any(report.status.rejects_deletions for report in reports):
            return f"{self.reject_reason}. The remaining space allows only the deletion of a whole index or table"
        return ""

    def _is_nearly_exhausted(self) -> bool:
        space = self._space
        if not space.reject_reason:
            return False
        # The writes count twice, because the last check of the disk may also have preceded their log entries.
        size = 2 * self._unflushed_bytes()
        return space.is_exhausted or not space.has_space_for(size, reserve_share=DELETION_RESERVE_SHARE)

    def _rejects_deletions(self) -> bool:
        if not self._is_nearly_exhausted():
            return False
        usable = {member for member, report in self._reports.items() if not report.status.is_nearly_exhausted}
        usable |= self._members_with_space(asyncio.get_running_loop().time())
        return self._lacks_quorum(usable)

    def _members_with_space(self, now_s: float) -> set[int]:
        return {member for member, until_s in self._free_until_s.items() if until_s > now_s}

    def _lacks_quorum(self, members: set[int]) -> bool:
        """Returns whether a local group has no majority among these other members."""
        return any(2 * len(members.intersection(voters)) <= len(voters) for voters in self._groups())

    def register_rpc(self, server: grpc.aio.Server) -> None:
        handler = grpc.unary_unary_rpc_method_handler(self._on_status, Decoder(DiskStatus).decode, encode)
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, {METHOD: handler}),))

    async def run(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            while self._space.reject_reason or self._was_full or self.members:
                await self._poll()
                await asyncio.sleep(POLL_INTERVAL_S)

    async def _poll(self) -> None:
        now_s = asyncio.get_running_loop().time()
        self._reports = {member: report for member, report in self._reports.items() if report.until_s > now_s}
        if self._space.reject_reason or self._was_full or self._identity.member.id in self.members:
            await asyncio.gather(*map(self._send_status, self._identity.others))
            self._was_full = is_full = bool(self._space.reject_reason)
            self._is_needed = is_full and self._lacks_quorum(self._members_with_space(now_s))
            self._update_write_availability()
            others_serve = is_full and not self._is_needed
            if others_serve:
                await self._transfer_leaderships()
            # A member that cannot write its own log never learns the outcome of a request.
            redirects_clients = others_serve and self._space.is_exhausted
            self._reject_requests(self._space.reject_reason if redirects_clients else "")
        self._update_write_availability()

    def _update_write_availability(self) -> None:
        previous_reason = self.reject_reason
        local_reason = self._space.reject_reason
        statuses = [report.status for report in self._reports.values()]
        self.members.clear()
        self.members.update(status.member for status in statuses)
        if local_reason:
            self.members.add(self._identity.member.id)
        if self._is_needed:
            self.reject_reason = local_reason
        else:
            needed = ", ".join(self._identity.names[status.member] for status in statuses if status.is_needed)
            self.reject_reason = f"no majority has free space: the disks of {needed} are full" if needed else ""
        if self.reject_reason != previous_reason:
            self.on_change(self.reject_reason)

    async def _send_status(self, member: Member) -> None:
        """Sends the local disk status to a member, and records that member's status."""
        channel = self._channel(member.id)
        if channel is None:  # It has just been removed.
            return
        send = channel.unary_unary(f"/{SERVICE}/{METHOD}", encode, Decoder(bool).decode)
        status = DiskStatus(
            member=self._identity.member.id,
            is_full=bool(self._space.reject_reason),
            is_needed=self._is_needed,
            is_nearly_exhausted=self._is_nearly_exhausted(),
            rejects_deletions=self._rejects_deletions(),
        )
        try:
            is_full = await send(status, timeout=RESPONSE_TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            _log.debug(
                "failed to report the full disk to a member", extra={"member": member.name, "reason": str(error)}
            )
            return
        self._free_until_s[member.id] = 0.0 if is_full else asyncio.get_running_loop().time() + FREE_REPORT_TTL_S

    async def _on_status(self, status: DiskStatus, context: "Context") -> bool:
        """Records another member's report. Returns whether the local disk is full."""
        self._reports.pop(status.member, None)
        if status.is_full and status.member in self._identity.addresses:
            self._reports[status.member] = _ReceivedStatus(
                status, asyncio.get_running_loop().time() + FULL_REPORT_TTL_S
            )
        self._update_write_availability()
        self._changed.set()
        return bool(self._space.reject_reason)
