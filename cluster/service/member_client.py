"""Adds and removes members of a running service, from outside of it."""

import asyncio
from collections.abc import Callable, Sequence

import grpc.aio

from cluster.replica.commands import Command, CommandRefused, ResultT
from cluster.replica.interface import ReplicaError
from cluster.replica.member_table import STILL_NEEDED, AddMember, ListMembers, MemberTable, RemoveMember
from cluster.replica.remote import RemoteStateClient
from cluster.service.member_service import member_table_service_name
from runtime import Randomness

PAUSE_S = 0.5
UNAVAILABLE_S_MAX = 60.0
"""Seconds for which a membership change is retried while the service has no leader or does not respond."""


class MemberClient:
    """Sends membership changes to a service, failing over between its processes. Changes are idempotent."""

    def __init__(
        self,
        service: str,
        channels: Sequence[grpc.aio.Channel],
        random: Randomness,
        report: Callable[[str], None] = lambda reason: None,
    ) -> None:
        """Creates a client that uses `channels` to the peer ports. It passes the reason for any wait to `report`."""
        self.table: RemoteStateClient[MemberTable] = RemoteStateClient(
            member_table_service_name(service), channels.__getitem__, range(len(channels))
        )
        self._random = random
        self._report = report

    async def add(self, name: str, address: str) -> int:
        """Adds a process that has not started yet, by its peer address. Returns its member ID, also if a member of that
        name exists. Raises CommandRefused, ReplicaError.
        """
        return await self._retry_change(AddMember(name, str(address), self._random.integer(1, 1 << 64)))

    async def remove(self, name: str) -> None:
        """Returns when the process is no longer a member and may be stopped. Raises CommandRefused, ReplicaError."""
        present = await self.table.query(ListMembers())
        for member, entry in present.items():
            if entry.name == name:
                await self._retry_change(RemoveMember(member))

    async def _retry_change(self, command: Command[MemberTable, ResultT]) -> ResultT:
        """Proposes a change. Retries while data moves off a member, or for UNAVAILABLE_S_MAX without a response."""
        loop = asyncio.get_running_loop()
        responded_s = loop.time()
        while True:
            try:
                return await self.table.propose(command)
            except CommandRefused as refused:
                if refused.code != STILL_NEEDED:
                    raise
                responded_s = loop.time()
                self._report(refused.message)
            except ReplicaError as error:
                if loop.time() - responded_s > UNAVAILABLE_S_MAX:
                    raise
                self._report(str(error))
            await asyncio.sleep(PAUSE_S)
