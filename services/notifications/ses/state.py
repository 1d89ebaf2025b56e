"""SES's templates and identities. They are records of the inbox's Raft group."""

from typing import Literal, TypeAlias

from cluster.replica import Command, CommandRefused
from cluster.replica.record_format import decode_record, encode_record
from services.notifications.mail.inbox import DiskFull, Inbox
from services.notifications.mail.state import RESOURCE, InboxState, Resource

RESOURCES_BYTES_MAX = 32 << 20
RESOURCE_BYTES_MIN = 1 << 10
"""The size that even the smallest resource counts, which limits their number."""

Kind: TypeAlias = Literal["template", "identity"]
Precondition: TypeAlias = Literal["absent", "present", "any"]


def _key(kind: Kind, name: str) -> bytes:
    return RESOURCE + f"{kind}/{name}".encode()


class PutResource(Command[InboxState, None], tag="PutSesResource"):
    """Creates or replaces a resource."""

    kind: Kind
    name: str
    parts: list[str]
    now_ms: int
    precondition: Precondition

    def apply(self, state: InboxState) -> None:
        key = _key(self.kind, self.name)
        previous = state.resources.get(key)
        if previous is None and self.precondition == "present":
            raise not_found(self.kind, self.name)
        if previous is not None and self.precondition == "absent":
            raise CommandRefused("AlreadyExists", f"The {self.kind} {self.name!a} already exists.")
        size = max(len(encode_record(self.parts)), RESOURCE_BYTES_MIN)
        replaced_bytes = previous.size if previous else 0
        total_bytes = state.resource_bytes - replaced_bytes + size
        if total_bytes > RESOURCES_BYTES_MAX:
            message = f"The templates and identities would exceed {RESOURCES_BYTES_MAX >> 20} MiB. Delete some."
            raise CommandRefused("LimitExceeded", message)
        resource = Resource(previous.created_ms if previous else self.now_ms, size)
        state.resources[key] = resource
        state.resource_bytes = total_bytes
        state.put(key, encode_record((resource, self.parts)))


class DeleteResource(Command[InboxState, bool], tag="DeleteSesResource"):
    """Deletes a resource, and returns whether it existed."""

    kind: Kind
    name: str

    def apply(self, state: InboxState) -> bool:
        key = _key(self.kind, self.name)
        resource = state.resources.pop(key, None)
        if resource is None:
            return False
        state.resource_bytes -= resource.size
        state.delete(key)
        return True


def not_found(kind: Kind, name: str) -> CommandRefused:
    """Returns the error for a missing resource."""
    return CommandRefused("NotFound", f"The {kind} {name[:320]!a} does not exist.")


class ResourceStore:
    """Reads and changes the resources. The methods raise CommandRefused or ReplicaError."""

    def __init__(self, inbox: Inbox) -> None:
        self._inbox = inbox

    async def put(self, kind: Kind, name: str, parts: list[str], precondition: Precondition) -> None:
        if reason := self._inbox.reject_reason():
            raise DiskFull(reason)
        now_ms = int(self._inbox.clock.wall_s() * 1000)
        await self._inbox.shard.propose(PutResource(kind, name, parts, now_ms, precondition))

    async def delete(self, kind: Kind, name: str) -> bool:
        return await self._inbox.shard.propose(DeleteResource(kind, name))

    async def get(self, kind: Kind, name: str) -> list[str]:
        state = await self._inbox.shard.read()
        record = state.get(_key(kind, name))
        if record is None:
            raise not_found(kind, name)
        _, parts = decode_record(record, tuple[Resource, list[str]])
        return parts

    async def creation_times_ms(self, kind: Kind) -> dict[str, int]:
        """Returns the creation time of each resource by its name."""
        state = await self._inbox.shard.read()
        prefix = _key(kind, "")
        times_ms = {}
        for key, resource in state.resources.items():
            if key.startswith(prefix):
                times_ms[key.removeprefix(prefix).decode()] = resource.created_ms
        return times_ms
