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
    return [
        Member(attributes.id, attributes.name or f"{attributes.id:x}", attributes.peer_urls[0].partition("://")[2])
        for _, attributes in sorted(table.items())
        if attributes.peer_urls
    ]


def initial_members(table: MemberTable, members: Iterable[Member]) -> list[MemberAttributes]:
    """Returns the configured members, or an empty list once a membership change has stored them in `table`."""
    if members_of(table):
        return []
    return [MemberAttributes(id=each.id, peer_urls=[each.peer_url]) for each in members]


def merge_published_attributes(member: MemberAttributes, table: MemberTable) -> MemberAttributes:
    """Merges a member's published attributes with the fields that membership changes control."""
    known = table.get(member.id)
    if known is not None:
        member.ClearField("peer_urls")
        member.peer_urls.extend(known.peer_urls)
        member.was_learner = known.was_learner
        member.is_removed = known.is_removed
    return member


def entries_written_by_change(change: MemberChange, table: MemberTable) -> list[MemberAttributes]:
    """Returns the member table entries that a membership change writes. Raises RequestRejected."""
    written = {}
    if not members_of(table):
        for founder in change.founders:
            founder.MergeFrom(table.get(founder.id, MemberAttributes()))
            written[founder.id] = founder
    after = {**table, **written}
    member = change.member
    known = after.get(member.id)
    if change.kind == MemberChange.ADD:
        if known is not None:
            raise errors.RequestRejected(errors.MEMBER_EXISTS)
    elif known is None or known.is_removed:
        raise errors.RequestRejected(errors.MEMBER_NOT_FOUND)
    if change.kind == MemberChange.REMOVE:
        written[member.id] = MemberAttributes(id=member.id, is_removed=True)
        return list(written.values())
    taken = {url for other in after.values() if other.id != member.id for url in other.peer_urls}
    if taken.intersection(member.peer_urls):
        raise errors.RequestRejected(errors.PEER_URL_EXISTS)
    if known is not None:
        changed = MemberAttributes.FromString(known.SerializeToString())
        changed.ClearField("peer_urls")
        changed.peer_urls.extend(member.peer_urls)
        member = changed
    written[member.id] = member
    return list(written.values())
