"""The replicated table of a service's members and their addresses.

Every replica and snapshot stores the table alongside the service's state: see `Replica.members`. It is empty until the
first membership change; until then the members are those in the configuration.

The commands are idempotent, so they can be proposed repeatedly until the table reflects them.
"""

import struct

from msgspec import Struct
from msgspec.msgpack import Decoder

from cluster.replica.commands import Command, CommandRefused, Query, StateCodec, encode
from runtime.decode_errors import DECODE_ERRORS

_HEAD = struct.Struct("<8sI")
_MAGIC = b"ORRYMEMB"


class MemberEntry(Struct, frozen=True):
    """The name and peer address of a member."""

    name: str
    address: str


class MemberTable(Struct):
    """The members of a replicated service, by member ID."""

    present: dict[int, MemberEntry] = {}
    removed: dict[int, str] = {}
    """The names of removed members. Their IDs are never reused, because their votes and acknowledgements are lost."""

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
            end = _HEAD.size + _HEAD.unpack_from(data)[1]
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
        member = next((each for each, entry in state.present.items() if entry.name == self.name), self.id)
        if any(entry.address == self.address for each, entry in state.present.items() if each != member):
            raise CommandRefused("AddressTaken", f"another member has the address {self.address}")
        if not state.present:
            raise CommandRefused("NotFounded", "the initial members have not been recorded")
        if member in state.removed:
            raise CommandRefused("MemberRemoved", f"member {member:x} was removed and cannot rejoin")
        state.present[member] = MemberEntry(self.name, self.address)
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
        state.removed[self.id] = state.present.pop(self.id).name


class ListMembers(Query[MemberTable, dict[int, MemberEntry]], tag="PresentMembers"):
    """Returns the current members by ID, or an empty dict before the first membership change."""

    def answer(self, state: MemberTable) -> dict[int, MemberEntry]:
        return state.present


_decode = Decoder(MemberTable).decode
CODEC = StateCodec(MemberTable)
