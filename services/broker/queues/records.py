"""The stored and replicated data types of a queue. Field names and positions are part of the stored format."""

from enum import IntEnum, StrEnum
from typing import NamedTuple

import msgspec

from cluster.aws.regions import arn_region
from cluster.spec import AWS_REGION
from services.broker.wire.records import KafkaRecord

TAGS_MAX = 50
TAG_NAME_CHARACTERS_MAX = 128
TAG_VALUE_CHARACTERS_MAX = 256
QUEUE_ARN = "QueueArn"
"""The attribute that stores the ARN of a queue that was created outside the default region."""
MOVE_DEDUP_PREFIX = "\0"
"""The prefix of the deduplication IDs with which messages are copied from another queue."""


class MessageState(IntEnum):
    """The state of a message that has a `MessageRecord`."""

    BEHIND = 0
    """The state of a message that is blocked by an earlier message in its message group."""
    DELAYED = 1
    READY = 2
    LEASED = 3
    DEAD = 4


class QueueSettings(msgspec.Struct, frozen=True):
    """The settings of a queue. Times are in milliseconds."""

    lease_ms: int = 30_000
    """The default duration of a message lease in milliseconds."""
    deliveries_max: int = 10
    """The number of deliveries after which a message is dead-lettered, or 0 for no limit."""
    ttl_ms: int = 0
    """The milliseconds after which a waiting message is dead-lettered, or 0 for no limit."""
    dead_ttl_ms: int = 14 * 86_400_000
    """The time in milliseconds for which a dead-lettered message is retained."""
    dedup_ms: int = 300_000
    """Time for which a deduplication ID is remembered."""
    messages_max: int = 0
    """Maximum messages, excluding dead letters, before sends are rejected; 0 means no limit."""


class QueuePolicy(msgspec.Struct, frozen=True, omit_defaults=True):
    """The settings that are stored apart from `QueueSettings`."""

    group_batches: bool = False
    """Whether one lease can take several consecutive messages of a message group."""
    drop_expired: bool = False
    """Whether an expired message is deleted instead of dead-lettered."""
    dead_letter_queue: str = ""
    """The name of the queue to which dead letters are moved. If empty, they stay in this queue."""


class QueueDefinition(msgspec.Struct, frozen=True):
    """All properties of a queue that a client can set."""

    settings: QueueSettings
    policy: QueuePolicy = QueuePolicy()
    attributes: dict[str, str] = {}
    """The SQS attributes that have no counterpart in `settings` or `policy`. The state machine ignores them."""
    tags: dict[str, str] = {}


def tags_error(tags: dict[str, str]) -> str:
    """Returns why a queue cannot have these tags, or an empty string."""
    if len(tags) > TAGS_MAX:
        return f"a queue has at most {TAGS_MAX} tags"
    if any(not 0 < len(name) <= TAG_NAME_CHARACTERS_MAX for name in tags):
        return f"a tag name has 1 to {TAG_NAME_CHARACTERS_MAX} characters"
    if any(len(value) > TAG_VALUE_CHARACTERS_MAX for value in tags.values()):
        return f"a tag value has at most {TAG_VALUE_CHARACTERS_MAX} characters"
    return ""


class MoveStatus(StrEnum):
    """The status of a move task."""

    RUNNING = "RUNNING"
    COMPLETED = "COMPLETED"
    CANCELLED = "CANCELLED"
    FAILED = "FAILED"


class MoveTask(msgspec.Struct):
    """A background task that moves the messages of a queue to other queues."""

    id: bytes
    destination: str
    """The name of the destination queue. If empty, each message returns to the queue that dead-lettered it."""
    rate: int
    """The maximum number of messages per second, or 0 for no limit."""
    started_ms: int
    total: int
    """The number of messages that the queue had when the task started."""
    moved: int = 0
    status: MoveStatus = MoveStatus.RUNNING
    failure: str = ""
    allowed_sources: list[str] | None = None
    """The only queues to which messages may return, or None if the task's creator may write to every queue."""


class LeaseUpdate(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A request to delete a delivered message or to change its lease."""

    number: int
    lease: int
    lease_ms: int | None = None
    """The new remaining time of the lease. 0 makes the message available, and None deletes it."""
    allow_superseded: bool = False
    """Whether the receipt of an earlier delivery may change the lease of a message that has no group."""


class LeaseOutcome(IntEnum):
    """The result of a `LeaseUpdate`."""

    DONE = 0
    NOT_FOUND = 1
    EXPIRED = 2


class MessageRecord(msgspec.Struct, array_like=True, gc=False):
    """The state of a queue message that has a lease, a delay, a message group or earlier deliveries."""

    sent_ms: int
    state: MessageState = MessageState.BEHIND
    priority: int = 0
    deliveries: int = 0
    lease: int = 0
    """The lease ID of the last delivery, which is the only valid lease, or 0 after a release or rejection."""
    deadline_ms: int = 0
    """Time at which the current state times out, or 0 for never. In state BEHIND, the earliest delivery time."""
    expires_ms: int = 0
    group: str | None = None
    reason: str = ""
    first_received_ms: int = 0


class SendOptions(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The options with which a message is sent to a queue."""

    priority: int = 0
    delay_ms: int = 0
    ttl_ms: int = 0
    group: str | None = None
    """The ID of the message group, whose messages are delivered in order, to one consumer at a time."""
    dedup: str | None = None
    """Deduplication ID. Further messages with this ID are dropped during the deduplication window."""


class ReceiveAttempt(msgspec.Struct, array_like=True):
    """The result of a receive that its consumer can repeat, while none of the messages has changed."""

    numbers: list[int]
    lease: int
    deadline_ms: int
    received_ms: int


class QueueRecord(msgspec.Struct):
    """The persistent state of a queue. Sets are stored as `IdSet.words`."""

    id: bytes
    """The 16-byte topic ID of the queue's log."""
    settings: QueueSettings
    created_ms: int
    leases: int = 0
    """The number of the most recently issued message lease."""
    plain: dict[int, dict[int, int]] = {}
    """The ready messages that have no `MessageRecord`, by priority."""
    messages: dict[int, MessageRecord] = {}
    live: dict[int, int] = {}
    """A bitmap of the log offsets whose message bodies are still needed."""
    copies: dict[int, int] = {}
    """The current log offset of each message body that compaction copied to the end of the log."""
    groups: dict[str, int] = {}
    """The sequence number of the last message in each non-empty message group, by group name."""
    followers: dict[int, int] = {}
    """Each message's successor in its message group. A successor may lack a `MessageRecord` until it is first."""
    marks: list[tuple[int, int]] = []
    """(message number, time in ms) pairs: the approximate send time of the messages from that number onward."""
    dedups: dict[str, tuple[int, int]] = {}
    """The message number and expiry time for each deduplication ID."""
    policy: QueuePolicy = QueuePolicy()
    attributes: dict[str, str] = {}
    tags: dict[str, str] = {}
    modified_ms: int = 0
    purged_ms: int = 0
    last_number: int = 0
    """The number of the most recently sent message."""
    predecessors: dict[int, int] = {}
    """The previous message in the group, for each message that has been leased and is not first in its group."""
    requeued: dict[int, int] = {}
    """The ready messages that returned from a group batch, in order, each with the message number that it follows."""
    move_tasks: list[MoveTask] = []
    """The most recent move tasks, newest first. Only the first can be running."""
    attempts: dict[str, ReceiveAttempt] = {}
    """The recent receives that had an attempt ID, in the order in which they are checked for removal."""

    @property
    def definition(self) -> QueueDefinition:
        return QueueDefinition(self.settings, self.policy, self.attributes, self.tags)

    @property
    def region(self) -> str:
        """The region in the queue's ARN, or empty for a queue that was not created with SQS's rules."""
        if QUEUE_ARN in self.attributes:
            return arn_region(self.attributes[QUEUE_ARN])
        return AWS_REGION if self.policy.drop_expired else ""

    @property
    def running_move(self) -> MoveTask | None:
        return self.move_tasks[0] if self.move_tasks and self.move_tasks[0].status is MoveStatus.RUNNING else None


class Delivery(NamedTuple):
    """A queue message as delivered to a consumer, either under a lease or as a dead letter."""

    number: int
    offset: int
    lease: int
    deliveries: int
    deadline_ms: int
    reason: str = ""
    group: str | None = None
    first_received_ms: int = 0
    queue_id: bytes = b""
    """The ID of the queue. Numbers, offsets and leases repeat in a queue that is created again under the same name."""


class DeliveredMessage(NamedTuple):
    """A delivered queue message: its delivery metadata and the record that holds its body."""

    delivery: Delivery
    record: KafkaRecord


class QueueStatistics(NamedTuple):
    """Message counts by state."""

    ready: int
    leased: int
    delayed: int
    behind: int
    """The number of messages that are blocked by an earlier message in their message group, and not delayed."""
    dead: int
    oldest_ms: int
    """Send time of the oldest ready message, or 0 if there is none."""
