"""The consumer group protocol of KIP-848, as a state machine without I/O.

The coordinator computes a target assignment whenever the members, their subscriptions or their topics change, and
increments the group epoch. Each member converges on its target independently, through its heartbeats:

1. If it has partitions outside its target, it is told to revoke them, and keeps its member epoch.
2. Once it reports that it has revoked them, it advances to the group epoch.
3. It receives each partition of its target once no other member holds that partition.

Invariant: at most one member holds a partition, as assigned or as being revoked. The driver must replicate a
`ReplicateMembers` before it sends the responses that follow it, so the invariant also holds across coordinators.

Sources: KIP-848, 1082, 1251.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from msgspec.structs import replace

from services.broker.catalog import Catalog
from services.broker.errors import ErrorCode, KafkaApiError
from services.broker.groups.assignors import ASSIGNORS, DEFAULT_ASSIGNOR, Subscriber
from services.broker.groups.consumer_protocol import CONSUMER
from services.broker.groups.group import (
    REASON_CHARACTERS_MAX,
    REASONS_MAX,
    REBALANCE_MS_MIN,
    Effect,
    GroupSettings,
    GroupState,
    ReplicateMembers,
    SendResponseAction,
    display_name,
)
from services.broker.groups.records import ModernMember, PartitionId, TopicOffsets, numbers_by_topic
from services.broker.wire.messages.groups import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    TopicIdPartitions,
)

JOIN_EPOCH = 0
LEAVE_EPOCH = -1
STATIC_LEAVE_EPOCH = -2
"""The epoch of a static member that has left, and whose target is reserved until its session expires."""
HEARTBEAT_INTERVAL_MS_MIN = 1000
HEARTBEAT_INTERVAL_MS_MAX = 5000
"""The longest interval is Kafka's default."""
HEARTBEAT_INTERVAL_MS_PER_MEMBER = 250
"""A rebalance takes up to two intervals, so a small group gets a short one. librdkafka also uses the interval as the
request's timeout, and reconnects after it, so it must leave time to serve all members at once after a failover.
"""
HEARTBEATS_PER_SESSION_MIN = 3


class HeartbeatSender(NamedTuple):
    """The client that sent a ConsumerGroupHeartbeat request."""

    member_id: str
    client_id: str
    host: str
    matched_topics: frozenset[str]
    """The topics that match the member's regular expression, and that the client may describe."""


@dataclass(slots=True)
class MemberSession:
    """A member's replicated record, and the state that only its coordinator has."""

    record: ModernMember
    expires_ms: int = 0
    rebalance_deadline_ms: int | None = None
    """The time by which the member must revoke its partitions or, with the classic protocol, rejoin."""
    matched_topics: frozenset[str] = frozenset()
    reported: set[PartitionId] | None = None
    """The partitions that the member has last reported to this coordinator, if any."""


class ModernGroup:
    """A group with server-side assignment. `now_ms` arguments may come from any monotonic clock."""

    protocol_type = CONSUMER

    def __init__(
        self, settings: GroupSettings, catalog: Catalog, epoch: int, members: Iterable[ModernMember], now_ms: int
    ) -> None:
        """Restores a group from its stored members. Each member gets a full session timeout."""
        self.generation = epoch
        """The group epoch. It is also the assignment epoch, because the targets are computed in the same step."""
        self.reasons: list[str] = []
        """The reasons for the rebalance in progress."""
        self.sessions: dict[str, MemberSession] = {}
        self._settings = settings
        self._catalog = catalog
        self._catalog_version: tuple[int, int] | None = None
        """The catalog's version when the targets were computed, or None if they must be computed again."""
        self._needs_new_epoch = False
        self._holders: Counter[PartitionId] = Counter()
        """The number of members that hold each partition. It can exceed 1 only after a conversion."""
        self._changed_members: set[str] = set()
        """The IDs of the members that were added, changed or removed since the last `take_effects`."""
        self._responses: list[Effect] = []
        self._rebalance_start_ms = now_ms
        for record in members:
            session = self._add_member(now_ms, record)
            if record.regex:
                # Until the member's next heartbeat, its target shows which topics its expression matched.
                session.matched_topics = frozenset(self.partitions_by_name(record.target))
            if record.revoking:
                self._start_rebalance_timer(now_ms, session)
        self._changed_members.clear()

    @property
    def is_idle(self) -> bool:
        """Whether this object can be dropped and rebuilt from the group's replicated record without loss."""
        return not self.sessions and not self._changed_members

    @property
    def state(self) -> GroupState:
        if not self.sessions:
            return GroupState.EMPTY
        is_stable = all(self._is_reconciled(session.record) for session in self.sessions.values())
        return GroupState.STABLE if is_stable else GroupState.RECONCILING

    @property
    def protocol(self) -> str:
        """The name of the assignor that most members request."""
        votes = Counter(session.record.assignor for session in self.sessions.values() if session.record.assignor)
        return max(sorted(votes), key=votes.__getitem__, default=DEFAULT_ASSIGNOR)

    def take_effects(self, now_ms: int) -> list[Effect]:
        """Returns and clears the pending actions: one update with all changed members, and then the responses."""
        effects = self._responses
        self._responses = []
        if not self._changed_members:
            return effects
        self._update_targets(now_ms)
        changed_ids = sorted(self._changed_members)
        self._changed_members.clear()
        changed = [self.sessions[member_id].record for member_id in changed_ids if member_id in self.sessions]
        removed = [member_id for member_id in changed_ids if member_id not in self.sessions]
        reasons = []
        if self.state is not GroupState.RECONCILING:
            reasons = self.reasons
            self.reasons = []
        update = ReplicateMembers(self.generation, changed, removed, reasons, now_ms - self._rebalance_start_ms)
        return [update, *effects]

    def next_deadline_ms(self) -> int | None:
        """Returns the next session or rebalance deadline, at which `tick` must be called, or None."""
        sessions = self.sessions.values()
        times = [session.expires_ms for session in sessions]
        times += [session.rebalance_deadline_ms for session in sessions if session.rebalance_deadline_ms is not None]
        return min(times, default=None)

    def tick(self, now_ms: int) -> None:
        """Removes the members whose deadlines have passed."""
        for session in tuple(self.sessions.values()):
            record = session.record
            if session.expires_ms <= now_ms:
                self._expel(now_ms, record, f"sent no heartbeat for {self._session_timeout_ms(record)} ms")
            elif session.rebalance_deadline_ms is not None and session.rebalance_deadline_ms <= now_ms:
                self._expel(now_ms, record, f"did not revoke its partitions within {record.rebalance_timeout_ms} ms")

    def consumer_heartbeat(
        self, now_ms: int, ticket: int, request: ConsumerGroupHeartbeatRequest, sender: HeartbeatSender
    ) -> None:
        """Handles a well-formed ConsumerGroupHeartbeat request, and emits its response."""
        try:
            if request.member_epoch < JOIN_EPOCH:
                response = self._handle_leave(now_ms, request)
            else:
                response = self._handle_heartbeat(now_ms, request, sender)
        except KafkaApiError as error:
            response = ConsumerGroupHeartbeatResponse(error_code=error.code, error_message=str(error))
        self._responses.append(SendResponseAction(ticket, response))

    def leave(self, now_ms: int, member_id: str, instance_id: str | None, reason: str | None) -> ErrorCode:
        """Removes a member. An administrator may identify a static member by its instance ID alone."""
        if not member_id and (static := self._find_static_member(instance_id)):
            member_id = static.record.id
        try:
            session = self._require_member(member_id, instance_id)
        except KafkaApiError as error:
            return error.code
        self._expel(now_ms, session.record, f"left: {reason[:REASON_CHARACTERS_MAX]}" if reason else "left")
        return ErrorCode.NONE

    def check_member_epoch(self, member_id: str, epoch: int) -> None:
        """Raises KafkaApiError unless the group has a member with this ID and epoch."""
        if self._require_member(member_id, None).record.epoch != epoch:
            raise KafkaApiError(ErrorCode.STALE_MEMBER_EPOCH)

    def without_recreated_topics(self, member_id: str, topics: dict[str, TopicOffsets]) -> dict[str, TopicOffsets]:
        """Returns a member's commit without the offsets that belong to a deleted topic of the same name.

        A commit identifies topics by name. A member that revokes a deleted topic's partitions would otherwise commit
        their offsets for the new topic, and skip its first records.
        """
        session = self.sessions.get(member_id)
        if session is None:
            return topics
        held_ids = {topic_id for topic_id, _ in session.record.held}
        if all(self._catalog.topic_by_id(topic_id) for topic_id in held_ids):
            return topics
        return {name: topic for name, topic in topics.items() if topic.id in held_ids}

    def partitions_by_name(self, partitions: Iterable[PartitionId]) -> dict[str, list[int]]:
        """Returns partition numbers by topic name. Deleted topics are omitted."""
        named = {}
        for topic_id, numbers in numbers_by_topic(partitions).items():
            topic = self._catalog.topic_by_id(topic_id)
            if topic is not None:
                named[topic.name] = numbers
        return named

    def _handle_leave(self, now_ms: int, request: ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse:
        session = self._require_member(request.member_id, request.instance_id)
        if request.member_epoch == STATIC_LEAVE_EPOCH:
            self._update_member(session, replace(session.record, epoch=STATIC_LEAVE_EPOCH, assigned={}, revoking={}))
            session.rebalance_deadline_ms = None
        else:
            self._expel(now_ms, session.record, "left")
        return ConsumerGroupHeartbeatResponse(member_id=request.member_id, member_epoch=request.member_epoch)

    def _handle_heartbeat(
        self, now_ms: int, request: ConsumerGroupHeartbeatRequest, sender: HeartbeatSender
    ) -> ConsumerGroupHeartbeatResponse:
        owned = None
        if request.topic_partitions is not None:
            owned = {(topic.topic_id, number) for topic in request.topic_partitions for number in topic.partitions}
        if request.member_epoch == JOIN_EPOCH:
            self._check_instance_is_released(sender.member_id, request.instance_id)
            joining = ModernMember(sender.member_id, request.instance_id, sender.client_id, sender.host)
            session = self._admit(now_ms, _with_requested_fields(joining, request))
        else:
            session = self._require_member(sender.member_id, request.instance_id)
            _check_epoch(session.record, request.member_epoch, owned)
            self._change_subscription(now_ms, session, _with_requested_fields(session.record, request))
        if session.matched_topics != sender.matched_topics:
            session.matched_topics = sender.matched_topics
            self._catalog_version = None
        if owned is not None:
            session.reported = owned
        previous = session.record
        self._reconcile(now_ms, session, request.member_epoch, owned)
        record = session.record
        response = ConsumerGroupHeartbeatResponse(
            member_id=record.id,
            member_epoch=record.epoch,
            heartbeat_interval_ms=self._heartbeat_interval_ms(),
        )
        is_full_request = request.rebalance_timeout_ms >= 0 and owned is not None
        has_changed = record.epoch != request.member_epoch or record.assigned != previous.assigned
        # A response can be lost, so the assignment is repeated until the member reports it.
        is_confirmed = session.reported == record.assigned.keys()
        if is_full_request or has_changed or not is_confirmed:
            topics = [TopicIdPartitions(*topic) for topic in numbers_by_topic(record.assigned).items()]
            response.assignment = response.Assignment(topics)
        return response

    def _heartbeat_interval_ms(self) -> int:
        wanted_ms = max(HEARTBEAT_INTERVAL_MS_MIN, len(self.sessions) * HEARTBEAT_INTERVAL_MS_PER_MEMBER)
        session_limit_ms = self._settings.consumer_session_timeout_ms // HEARTBEATS_PER_SESSION_MIN
        return min(wanted_ms, HEARTBEAT_INTERVAL_MS_MAX, session_limit_ms)

    def _find_static_member(self, instance_id: str | None) -> MemberSession | None:
        if instance_id is None:
            return None
        return next((each for each in self.sessions.values() if each.record.instance_id == instance_id), None)

    def _require_member(self, member_id: str, instance_id: str | None) -> MemberSession:
        """Returns a member's session. Raises KafkaApiError."""
        session = self.sessions.get(member_id)
        if session is not None and instance_id in (None, session.record.instance_id):
            return session
        if self._find_static_member(instance_id) is not None:
            raise KafkaApiError(ErrorCode.FENCED_INSTANCE_ID, f"Another member has the instance ID {instance_id}.")
        raise KafkaApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"{member_id} is not a member of the group.")

    def _check_instance_is_released(self, member_id: str, instance_id: str | None) -> None:
        """Raises KafkaApiError if another member uses the instance ID. A classic one never announces its leave."""
        static = self._find_static_member(instance_id)
        if static is None or static.record.id == member_id or static.record.classic is not None:
            return
        if static.record.epoch != STATIC_LEAVE_EPOCH:
            message = f"Member {static.record.id} still uses the instance ID {instance_id}."
            raise KafkaApiError(ErrorCode.UNRELEASED_INSTANCE_ID, message)

    def _admit(self, now_ms: int, record: ModernMember) -> MemberSession:
        """Adds a member that holds no partitions. It inherits the target of its previous incarnation, if any.

        Raises KafkaApiError.
        """
        same_id = self.sessions.get(record.id)
        if same_id is not None and same_id.record.instance_id != record.instance_id:
            raise KafkaApiError(ErrorCode.INVALID_REQUEST, "The instance ID of a member cannot change.")
        old = same_id or self._find_static_member(record.instance_id)
        self._check_size(record, old)
        if old is None:
            self._start_rebalance(now_ms, f"{display_name(record)} joined")
            return self._add_member(now_ms, record)
        # A member that keeps its ID needs a new epoch, which fences the commits of its previous incarnation.
        if same_id is not None or _subscription(old.record) != _subscription(record):
            self._start_rebalance(now_ms, f"{display_name(record)} rejoined")
        self._remove_member(old.record)
        session = self._add_member(now_ms, replace(record, target=old.record.target))
        if record.regex == old.record.regex:
            session.matched_topics = old.matched_topics
        return session

    def _change_subscription(self, now_ms: int, session: MemberSession, record: ModernMember) -> None:
        """Stores the fields that a member has sent. Raises KafkaApiError."""
        if record == session.record:
            return
        self._check_size(record, session)
        if _subscription(record) != _subscription(session.record):
            self._start_rebalance(now_ms, f"{display_name(record)} changed its subscription")
        self._update_member(session, record)

    def _check_size(self, record: ModernMember, replaced: MemberSession | None) -> None:
        """Raises KafkaApiError if the group would exceed its limits with `record`."""
        settings = self._settings
        others = [session.record for session in self.sessions.values() if session is not replaced]
        if len(others) >= settings.members_max:
            message = f"The group has reached its limit of {settings.members_max} members."
            raise KafkaApiError(ErrorCode.GROUP_MAX_SIZE_REACHED, message)
        if sum(member.subscription_bytes for member in (*others, record)) > settings.metadata_bytes_max:
            message = f"The group's subscriptions would exceed {settings.metadata_bytes_max} bytes."
            raise KafkaApiError(ErrorCode.GROUP_MAX_SIZE_REACHED, message)

    def _add_member(self, now_ms: int, record: ModernMember) -> MemberSession:
        session = MemberSession(record)
        self.sessions[record.id] = session
        self._holders.update(record.held.keys())
        self._changed_members.add(record.id)
        self._renew_session(now_ms, session)
        return session

    def _update_member(self, session: MemberSession, record: ModernMember) -> None:
        if record != session.record:
            self._release(session.record.held)
            self._holders.update(record.held.keys())
            self._changed_members.add(record.id)
            session.record = record

    def _remove_member(self, record: ModernMember) -> None:
        del self.sessions[record.id]
        self._release(record.held)
        self._changed_members.add(record.id)

    def _release(self, partitions: Iterable[PartitionId]) -> None:
        for partition in partitions:
            holders = self._holders.pop(partition)
            if holders > 1:
                self._holders[partition] = holders - 1

    def _expel(self, now_ms: int, record: ModernMember, cause: str) -> None:
        self._remove_member(record)
        self._start_rebalance(now_ms, f"{display_name(record)} {cause}")

    def _start_rebalance(self, now_ms: int, reason: str) -> None:
        if not self.reasons:
            self._rebalance_start_ms = now_ms
        self.reasons = [*self.reasons, reason][:REASONS_MAX]
        self._needs_new_epoch = True

    def _update_targets(self, now_ms: int) -> None:
        """Runs the assignor if its input may have changed, and starts a new epoch if necessary."""
        if not self._needs_new_epoch and self._catalog_version == self._catalog.version:
            return
        self._catalog_version = self._catalog.version
        # With this order, a restarted static member keeps its position, and therefore its ranges.
        sessions = sorted(self.sessions.values(), key=lambda each: each.record.instance_id or each.record.id)
        for session, target in zip(sessions, self._compute_targets(sessions), strict=True):
            if target != session.record.target:
                session.record = replace(session.record, target=target)
                self._changed_members.add(session.record.id)
                if not self._needs_new_epoch:
                    self._start_rebalance(now_ms, "the subscribed topics or their partitions changed")
        if self._needs_new_epoch:
            self.generation += 1
            self._needs_new_epoch = False

    def _compute_targets(self, sessions: Iterable[MemberSession]) -> list[list[PartitionId]]:
        topic_ids: dict[frozenset[str], frozenset[bytes]] = {}
        partition_counts: dict[bytes, int] = {}
        subscribers = []
        for session in sessions:
            names = session.matched_topics.union(session.record.topics)
            if names not in topic_ids:  # Most members have the same subscription.
                topics = [self._catalog.topics[name] for name in names if name in self._catalog.topics]
                topic_ids[names] = frozenset(topic.id for topic in topics)
                partition_counts.update((topic.id, len(topic.shards)) for topic in topics)
            subscribers.append(Subscriber(topic_ids[names], session.record.target))
        return ASSIGNORS[self.protocol](subscribers, partition_counts)

    def _is_reconciled(self, record: ModernMember) -> bool:
        # In the group epoch, a member's assigned partitions are a subset of its target.
        return record.epoch == self.generation and len(record.assigned) == len(record.target)

    def _reconcile(self, now_ms: int, session: MemberSession, known_epoch: int, owned: set[PartitionId] | None) -> None:
        """Renews a member's session, and moves the member one step towards its target.

        `known_epoch` is the epoch that the member has sent. `owned` is None if it has not reported its partitions.
        """
        self._renew_session(now_ms, session)
        self._update_targets(now_ms)
        record = session.record
        if self._is_reconciled(record) or _may_own_any(owned, record.revoking):
            return
        target = set(record.target)
        assigned = {partition: epoch for partition, epoch in record.assigned.items() if partition in target}
        revoking = {partition: epoch for partition, epoch in record.assigned.items() if partition not in target}
        if owned is None and self._has_unconfirmed(session, revoking):
            # If the member has missed their assignment, it would see no change, and never confirm their revocation.
            self._start_rebalance_timer(now_ms, session)
            return
        session.rebalance_deadline_ms = None
        if _may_own_any(owned, revoking):
            # After a completed revocation, a new epoch fences the member's late commits for those partitions.
            epoch = record.epoch + 1 if record.revoking else record.epoch
            self._start_rebalance_timer(now_ms, session)
        else:
            epoch = self.generation
            revoking = {}
            for partition in record.target:
                if partition not in assigned and self._is_free(partition, record):
                    assigned[partition] = epoch
        previous_epoch = record.previous_epoch if epoch == record.epoch else known_epoch
        updated = replace(record, epoch=epoch, previous_epoch=previous_epoch, assigned=assigned, revoking=revoking)
        self._update_member(session, updated)

    def _has_unconfirmed(self, session: MemberSession, partitions: Iterable[PartitionId]) -> bool:
        """Returns whether the member has yet to report one of `partitions`. It may never report a deleted topic."""
        if session.reported is None:
            return False
        return bool(self.partitions_by_name(set(partitions) - session.reported))

    def _is_free(self, partition: PartitionId, record: ModernMember) -> bool:
        """Returns whether no other member holds a partition that is not assigned to `record`."""
        own_claims = 1 if partition in record.revoking else 0
        return self._holders[partition] == own_claims

    def _session_timeout_ms(self, record: ModernMember) -> int:
        if record.classic is not None:
            return record.classic.session_timeout_ms
        return self._settings.consumer_session_timeout_ms

    def _renew_session(self, now_ms: int, session: MemberSession) -> None:
        session.expires_ms = now_ms + self._session_timeout_ms(session.record)

    def _start_rebalance_timer(self, now_ms: int, session: MemberSession) -> None:
        if session.rebalance_deadline_ms is None:
            session.rebalance_deadline_ms = now_ms + max(session.record.rebalance_timeout_ms, REBALANCE_MS_MIN)


def _with_requested_fields(record: ModernMember, request: ConsumerGroupHeartbeatRequest) -> ModernMember:
    """Returns `record` with the fields of a heartbeat. A client omits the fields that have not changed."""
    if request.rack_id is not None:
        record = replace(record, rack_id=request.rack_id)
    if request.rebalance_timeout_ms >= 0:
        record = replace(record, rebalance_timeout_ms=request.rebalance_timeout_ms)
    if request.subscribed_topic_names is not None:
        record = replace(record, topics=sorted(set(request.subscribed_topic_names)))
    if request.subscribed_topic_regex is not None:
        record = replace(record, regex=request.subscribed_topic_regex)
    if request.server_assignor is not None:
        record = replace(record, assignor=request.server_assignor)
    return record


def _subscription(record: ModernMember) -> object:
    """Returns the fields of a member that determine the target assignment, for comparison."""
    return record.topics, record.regex, record.assignor


def _check_epoch(record: ModernMember, epoch: int, owned: set[PartitionId] | None) -> None:
    """Raises KafkaApiError unless a heartbeat has the member's epoch, or repeats one whose response was lost."""
    if record.classic is not None:
        raise KafkaApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"Member {record.id} uses the classic protocol.")
    if epoch == record.epoch:
        return
    is_retry = epoch == record.previous_epoch and record.epoch != STATIC_LEAVE_EPOCH
    if is_retry and (owned is None or owned <= record.held.keys()):
        return
    message = f"The member's epoch is {record.epoch}, not {epoch}. It must abandon its partitions and rejoin."
    raise KafkaApiError(ErrorCode.FENCED_MEMBER_EPOCH, message)


def _may_own_any(owned: set[PartitionId] | None, partitions: Collection[PartitionId]) -> bool:
    """Returns whether a member that has reported `owned` may still be consuming one of `partitions`."""
    if owned is None:
        return bool(partitions)
    return not owned.isdisjoint(partitions)
