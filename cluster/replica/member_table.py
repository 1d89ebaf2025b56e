"""The replicated table of a service's members and their addresses, and of the members that hold each shard.

Every replica and snapshot stores the table alongside the service's state: see `Replica.members`. It is empty until the
first membership change; until then the members are those in the configuration.

The commands are idempotent, so they can be proposed repeatedly until the table reflects them.
"""

import struct

from msgspec import Struct
from msgspec.msgpack import Decoder
from msgspec.structs import replace

from cluster.replica.commands import Command, CommandRefused, Query, StateCodec, encode
from runtime.decode_errors import DECODE_ERRORS

_HEAD = struct.Struct("<8sI")
_MAGIC = b"ORRYMEMB"
STILL_NEEDED = "StillNeeded"
"""The error code for a member that cannot be removed yet. Retrying eventually succeeds."""


class MemberEntry(Struct, frozen=True):
    """The name and peer address of a member."""

    name: str
    address: str


class Placement(Struct, frozen=True, omit_defaults=True):
    """The members that should hold a shard. The shard's leader changes its Raft configuration to match."""

    voters: tuple[int, ...]
    epoch: int = 1
    """A number that increases with every change."""
    joining: int = 0
    """The voter to which a replica is moving, or 0."""
    leaving: tuple[int, ...] = ()
    """The former voters that must keep their replicas, because the Raft configuration may still have them."""
    state: str = ""
    """The name of the state, if this is one of its range shards."""
    low: bytes = b""
    """The lowest routing key of a range shard."""

    @property
    def is_moving(self) -> bool:
        return bool(self.joining or self.leaving)

    @property
    def holders(self) -> tuple[int, ...]:
        return self.voters + self.leaving


class MemberTable(Struct, omit_defaults=True):
    """The members of a replicated service, by member ID."""

    present: dict[int, MemberEntry] = {}
    removed: dict[int, str] = {}
    """The names of removed members. Their IDs are never reused, because their votes and acknowledgements are lost."""
    replicas: int = 0
    """The number of replicas of each shard. While it is 0, every member has every shard."""
    shards: dict[int, Placement] = {}
    """The placement of each shard, by Raft group. A shard that a split has just created is missing."""
    zones: dict[int, str] = {}
    version: int = 0
    """A number that increases with every change once `replicas` is set."""

    def shards_to_move(self, member: int) -> list[int]:
        """Returns the shards that must move off a member before it can be removed."""
        groups = []
        for group, placement in self.shards.items():
            has_free_member = len(placement.voters) < len(self.present)
            if member in placement.holders and has_free_member:
                groups.append(group)
        return groups

    def encode(self) -> bytes:
        """Encodes the table. The result is empty before the first change, because earlier releases have no table."""
        if not self.present:
            return b""
        data = encode(self)
        return _HEAD.pack(_MAGIC, len(data)) + data

    @staticmethod
    def decode_prefix(data: bytes) -> "tuple[MemberTable, bytes]":
        """Decodes the table at the start of `data`, and returns it with the remaining bytes. Raises ValueError."""
        if not data.startswith(_MAGIC):
            return MemberTable(), data
        try:
            _, size = _HEAD.unpack_from(data)
            end = _HEAD.size + size
            return _decode(data[_HEAD.size : end]), data[end:]
        except (struct.error, *DECODE_ERRORS) as error:
            raise ValueError(f"not a table of members: {error}") from error


class SetInitialMembers(Command[MemberTable, None], tag="FoundMembers"):
    """Records the initial members of the service, before its first membership change."""

    founders: dict[int, MemberEntry]

    def apply(self, state: MemberTable) -> None:
        state.present = state.present or dict(self.founders)


class AddMember(Command[MemberTable, int], tag="AddMember"):
    """Adds a member, or updates the address of an existing one. Returns the member's ID."""

    name: str
    address: str
    id: int
    """A random ID, used if the member is new."""

    def apply(self, state: MemberTable) -> int:
        ids_with_name = (member_id for member_id, entry in state.present.items() if entry.name == self.name)
        member = next(ids_with_name, self.id)
        other_addresses = [entry.address for member_id, entry in state.present.items() if member_id != member]
        if self.address in other_addresses:
            raise CommandRefused("AddressTaken", f"another member has the address {self.address}")
        if not state.present:
            raise CommandRefused("NotFounded", "the initial members have not been recorded")
        if member in state.removed:
            raise CommandRefused("MemberRemoved", f"member {member:x} was removed and cannot rejoin")
        entry = MemberEntry(self.name, self.address)
        if state.present.get(member) != entry:
            state.present[member] = entry
            if state.replicas:
                state.version += 1
        return member


class RemoveMember(Command[MemberTable, None], tag="RemoveMember"):
    """Removes a member from the member table. Refuses an unknown member and the last member."""

    id: int

    def apply(self, state: MemberTable) -> None:
        if self.id in state.removed:
            return
        if self.id not in state.present:
            raise CommandRefused("NoSuchMember", f"{self.id:x} is not a member")
        if len(state.present) == 1:
            raise CommandRefused("LastMember", "it is the only member")
        if shards := state.shards_to_move(self.id):
            raise CommandRefused(STILL_NEEDED, f"moving the replicas of shards to other nodes: {len(shards)} left")
        state.removed[self.id] = state.present.pop(self.id).name
        state.zones.pop(self.id, None)
        if state.replicas:
            state.version += 1
        for group, placement in state.shards.items():
            if self.id in placement.voters:  # Every member has the shard, so no other can take the replica.
                voters = tuple(voter for voter in placement.voters if voter != self.id)
                joining = placement.joining if placement.joining in voters else 0
                state.shards[group] = replace(placement, voters=voters, joining=joining, epoch=placement.epoch + 1)


class SetPlacement(Command[MemberTable, None], tag="SetPlacement"):
    """Changes the placement, unless the table has changed since `version`. The first change enables placement."""

    version: int
    members: tuple[int, ...]
    """The members that the proposer knew. The version does not cover them before the first change."""
    replicas: int
    shards: dict[int, Placement]
    zones: dict[int, str]

    def apply(self, state: MemberTable) -> None:
        if self.version == state.version and state.present.keys() == set(self.members):
            state.replicas = self.replicas
            state.shards.update(self.shards)
            state.zones.update(self.zones)
            state.version += 1


class ReadTable(Query[MemberTable, MemberTable | None], tag="ReadTable"):
    """Returns the table, or None if the caller already has its version."""

    version: int

    def answer(self, state: MemberTable) -> MemberTable | None:
        if self.version > 0 and self.version == state.version:
            return None
        return state


class ListMembers(Query[MemberTable, dict[int, MemberEntry]], tag="PresentMembers"):
    """Returns the current members by ID, or an empty dict before the first membership change."""

    def answer(self, state: MemberTable) -> dict[int, MemberEntry]:
        return state.present


_decode = Decoder(MemberTable).decode
CODEC = StateCodec(MemberTable)
