"""The member table of kv, stored in the user Raft group.

It determines the configurations of all groups. Until the first membership change no entry has peer URLs, and the
members are those in the configuration.
"""

from collections.abc import Iterable, Mapping

from cluster.pb.orrery.kv.v1.command_pb2 import MemberAttributes, MemberChange
from cluster.service.members import Member
from services.kv import errors

MemberTable = Mapping[int, MemberAttributes]
"""Member attributes by ID. Removed members stay in the table, so that their IDs are not reused."""


def members_of(table: MemberTable) -> list[Member]:
    """Returns the members in the table, sorted by ID; empty before the first membership change."""
    members = []
    for _, attributes in sorted(table.items()):
        if attributes.peer_urls:
            name = attributes.name or f"{attributes.id:x}"
            _, _, address = attributes.peer_urls[0].partition("://")
            members.append(Member(attributes.id, name, address))
    return members


def initial_members(table: MemberTable, members: Iterable[Member]) -> list[MemberAttributes]:
    """Returns the configured members, or an empty list once a membership change has stored them in `table`."""
    if members_of(table):
        return []
    return [MemberAttributes(id=member.id, peer_urls=[member.peer_url]) for member in members]


def merge_published_attributes(member: MemberAttributes, table: MemberTable) -> MemberAttributes:
    """Merges a member's published attributes with the fields that membership changes control."""
    existing = table.get(member.id)
    if existing is not None:
        member.ClearField("peer_urls")
        member.peer_urls.extend(existing.peer_urls)
        member.was_learner = existing.was_learner
        member.is_removed = existing.is_removed
    return member


def entries_written_by_change(change: MemberChange, table: MemberTable) -> list[MemberAttributes]:
    """Returns the member table entries that a membership change writes. Raises RequestRejected."""
    written = {}
    if not members_of(table):
        for founder in change.founders:
            founder.MergeFrom(table.get(founder.id, MemberAttributes()))
            written[founder.id] = founder
    updated_table = {**table, **written}
    member = change.member
    existing = updated_table.get(member.id)
    if change.kind == MemberChange.ADD:
        if existing is not None:
            raise errors.RequestRejected(errors.MEMBER_EXISTS)
    elif existing is None or existing.is_removed:
        raise errors.RequestRejected(errors.MEMBER_NOT_FOUND)
    if change.kind == MemberChange.REMOVE:
        written[member.id] = MemberAttributes(id=member.id, is_removed=True)
        return list(written.values())
    taken = {url for other in updated_table.values() if other.id != member.id for url in other.peer_urls}
    if taken.intersection(member.peer_urls):
        raise errors.RequestRejected(errors.PEER_URL_EXISTS)
    if existing is not None:
        changed = MemberAttributes.FromString(existing.SerializeToString())
        changed.ClearField("peer_urls")
        changed.peer_urls.extend(member.peer_urls)
        member = changed
    written[member.id] = member
    return list(written.values())
