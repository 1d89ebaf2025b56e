"""Scripted consumer group members that track coordinator responses as a real client does."""

from dataclasses import dataclass, field

from services.broker.errors import ErrorCode
from services.broker.groups.consumer_protocol import Subscription
from services.broker.groups.group import (
    ConsumerGroup,
    GroupSettings,
    JoiningClient,
    ReplicateGeneration,
    SendResponseAction,
)
from services.broker.groups.records import GroupGeneration
from services.broker.wire.codec import encode
from services.broker.wire.messages.groups import (
    JoinGroupRequest,
    JoinGroupResponse,
    SyncGroupRequest,
    SyncGroupResponse,
)

SETTINGS = GroupSettings(initial_delay_ms=100, members_max=4, metadata_bytes_max=100)
SESSION_MS = 10_000
REBALANCE_MS = 30_000


def subscription(*topics: str) -> bytes:
    return b"".join(encode(Subscription(0, list(topics)), 0))


@dataclass(eq=False)
class Member:
    name: str
    instance: str | None = None
    id: str = ""
    generation: int = -1
    leader: str = ""
    members: list[str] = field(default_factory=list)
    """The member IDs to assign partitions to, if this member is the leader."""
    assignment: str = ""
    needs: str = "join"
    """The client's next request: join, sync or heartbeat."""


class GroupHarness:
    """A consumer group with named members and a manual clock."""

    def __init__(self, settings: GroupSettings = SETTINGS) -> None:
        self.settings = settings
        self.now_ms = 1000
        self.group = ConsumerGroup(settings, GroupGeneration(), self.now_ms)
        self.stored = GroupGeneration()
        self.members: dict[str, Member] = {}
        self.waiting: dict[int, Member] = {}
        self.ids = 0

    def member(self, name: str) -> Member:
        return self.members.setdefault(name, Member(name))

    def join(
        self,
        name: str,
        *,
        protocols: dict[str, bytes] | None = None,
        instance: str | None = None,
        session_ms: int = SESSION_MS,
        rebalance_ms: int = REBALANCE_MS,
        reason: str | None = None,
        asks_for_id: bool = False,
        skips: bool = False,
    ) -> None:
        member = self.member(name)
        member.instance = instance or member.instance
        self.ids += 1
        protocols = protocols or {"range": subscription("t")}
        request = JoinGroupRequest(
            "g",
            session_ms,
            rebalance_ms,
            member.id,
            member.instance,
            "consumer",
            [JoinGroupRequest.Protocol(*each) for each in protocols.items()],
            reason,
        )
        self.waiting[self.ids] = member
        self.group.join(
            self.now_ms, self.ids, request, JoiningClient("c", "host", f"{name}.{self.ids}", asks_for_id, skips)
        )

    def sync(self, name: str, **assignments: str) -> None:
        member = self.member(name)
        self.ids += 1
        self.waiting[self.ids] = member
        request = SyncGroupRequest("g", member.generation, member.id, member.instance, "consumer", None)
        request.assignments = [
            SyncGroupRequest.Assignment(each, assignments.get(name_of(each), "").encode()) for each in member.members
        ]
        self.group.sync_group(self.now_ms, self.ids, request)

    def heartbeat(self, name: str) -> ErrorCode:
        member = self.member(name)
        return self.group.heartbeat(self.now_ms, member.id, member.instance, member.generation)

    def handle_error(self, member: Member, error: ErrorCode) -> ErrorCode:
        member.needs = "join"
        if error is ErrorCode.UNKNOWN_MEMBER_ID:
            member.id = ""
        return error

    def leave(self, name: str, reason: str | None = None) -> ErrorCode:
        member = self.members.pop(name)
        return self.group.leave(self.now_ms, member.id, member.instance, reason)

    def advance_clock(self, ms: int) -> None:
        self.now_ms += ms
        self.group.tick(self.now_ms)

    def fail_over(self) -> None:
        """Fails over to a new coordinator that loads the stored generation. Waiting members must retry."""
        self.waiting.clear()
        self.group = ConsumerGroup(self.settings, self.stored, self.now_ms)

    def apply_effects(self) -> list[str]:
        """Applies the group's pending effects and returns their descriptions."""
        return [
            self._store_generation(effect)
            if isinstance(effect, ReplicateGeneration)
            else self._deliver_response(effect)
            for effect in self.group.take_effects()
        ]

    def _store_generation(self, effect: ReplicateGeneration) -> str:
        self.stored = effect.generation
        parts = [f"{name_of(each.id)}={each.assignment.decode() or '-'}" for each in effect.generation.members]
        return " ".join([f"store {effect.generation.number}:", *parts])

    def _deliver_response(self, effect: SendResponseAction) -> str:
        member = self.waiting.pop(effect.ticket)
        response = effect.response
        if response.error_code:
            if isinstance(response, JoinGroupResponse) and response.error_code == ErrorCode.MEMBER_ID_REQUIRED:
                member.id = response.member_id
            return f"{member.name}: {self.handle_error(member, ErrorCode(response.error_code)).name}"
        if isinstance(response, SyncGroupResponse):
            member.assignment = bytes(response.assignment).decode()
            member.needs = "heartbeat"
            return f"{member.name}: has {member.assignment or 'nothing'}"
        member.id = response.member_id
        member.generation = response.generation_id
        member.leader = response.leader
        member.needs = "sync"
        member.members = [each.member_id for each in response.members]
        leads = f" and leads {' '.join(map(name_of, member.members))}" if member.members else ""
        skips = ", skipping the assignment" if response.skip_assignment else ""
        return f"{member.name}: joined {member.generation}{leads}{skips}"


def name_of(member_id: str) -> str:
    return member_id.partition(".")[0]
