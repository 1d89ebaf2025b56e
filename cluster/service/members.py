"""The IDs of the cluster and its members, and the configured member list."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from hashlib import blake2b

ID_BYTES = 8


def cluster_id(token: str) -> int:
    """Derives the cluster's ID from its token: 64 bits, never 0."""
    return _derive_id(b"cluster", token)


def member_id(token: str, name: str) -> int:
    """Derives a member's ID from its name: 64 bits, never 0. It does not depend on addresses, which may change."""
    return _derive_id(b"member", token, name)


def _derive_id(kind: bytes, *parts: str) -> int:
    digest = blake2b(digest_size=ID_BYTES, person=kind)
    for part in parts:
        data = part.encode()
        digest.update(len(data).to_bytes(4, "big") + data)
    return int.from_bytes(digest.digest(), "big") or 1


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the cluster, as configured."""

    id: int
    name: str
    peer_address: str

    @property
    def peer_url(self) -> str:
        """The peer URL as etcd's clients expect it."""
        return f"http://{self.peer_address}"


@dataclass(slots=True)
class ClusterIdentity:
    """The cluster ID, the local member and the current member list, which is initially the configured one."""

    cluster_id: int
    member: Member
    members: tuple[Member, ...]
    """All members, including this one, sorted by ID."""
    addresses: dict[int, str] = field(init=False, default_factory=dict)
    """Peer addresses by member ID. The dict is updated in place."""
    names: dict[int, str] = field(init=False, default_factory=dict)
    """The names of all current and former members, by ID. The dict is updated in place."""
    is_removed: bool = field(init=False, default=False)
    """Whether this member is missing from the latest known member list."""
    observers: list[Callable[[], None]] = field(init=False, default_factory=list)
    """Callbacks for changes to the members or their addresses."""

    def __post_init__(self) -> None:
        self.set_members(self.members)

    def set_members(self, members: Iterable[Member]) -> None:
        """Replaces the member list, and notifies the observers if it has changed."""
        previous = self.members
        self.members = tuple(sorted(members, key=lambda member: member.id))
        self.member = self.member_by_id(self.member.id) or self.member
        addresses = {member.id: member.peer_address for member in self.members}
        for gone in self.addresses.keys() - addresses.keys():
            del self.addresses[gone]
        self.addresses.update(addresses)
        self.names.update((member.id, member.name) for member in self.members)
        if self.members != previous:
            for observer in self.observers:
                observer()

    @property
    def others(self) -> list[Member]:
        return [member for member in self.members if member.id != self.member.id]

    def member_by_id(self, number: int) -> Member | None:
        return next((member for member in self.members if member.id == number), None)


def parse_members(token: str, entries: Sequence[str]) -> tuple[Member, ...]:
    """Parses "name=host:port" entries into members sorted by ID. Raises ValueError that names the bad entry."""
    members: list[Member] = []
    for entry in entries:
        name, separator, address = entry.partition("=")
        host, colon, port = address.rpartition(":")
        has_all_parts = name and separator and host and colon
        if not has_all_parts or not _is_port(port):
            raise ValueError(f'{entry!r} is not of the form "name=host:port"')
        members.append(Member(member_id(token, name), name, address))
    names = [member.name for member in members]
    if len(set(names)) != len(names):
        raise ValueError("two members have the same name")
    if len({member.id for member in members}) != len(members):
        raise ValueError("the ids of two members collide; choose another name or cluster token")
    return tuple(sorted(members, key=lambda member: member.id))


def _is_port(text: str) -> bool:
    return text.isdecimal() and 0 < int(text) <= 65535


def build_identity(token: str, name: str, entries: Sequence[str], joined_as: int = 0) -> ClusterIdentity:
    """Returns this member's identity. `joined_as` is the ID of a member that was added later. Raises ValueError for an
    invalid configuration.
    """
    members = parse_members(token, entries)
    for member in members:
        if member.name == name:
            local = replace(member, id=joined_as or member.id)
            others = [other for other in members if other is not member]
            return ClusterIdentity(cluster_id(token), local, (local, *others))
    raise ValueError(f"no entry of members names this node, {name!r}")
