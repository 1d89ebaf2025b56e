"""The replicated state of SNS. Topics and subscriptions are also kept in memory; messages are only on disk.

| key | value |
|---|---|
| `t` NAME, `s` ID | a `Topic`, a `Subscription` |
| `r` PATH | a `Resource` |
| `m` SEQUENCE | a `Message` |
| `n` SEQUENCE | the number of the message's pending deliveries, and its size |
| `z` | a counter of the size of all messages |
| `d` ID DUE_MS SEQUENCE | a pending `Delivery` of a subscription |
| `b` ID | the subscription's `Backlog` |
| `u` PERIOD TOPIC_ID KEY | the first message with a deduplication ID |
| `q`, `p`, `k` | the last sequence, the current deduplication period, and the signing key |

Invariant: a message and all of its deliveries are stored by one command, and it is deleted with its last delivery.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TypeAlias, TypeVar

from msgspec import Struct
from msgspec.msgpack import encode
from msgspec.structs import replace

from cluster.replica import CommandRefused
from cluster.replica.record_format import decode_record, encode_record
from cluster.replica.record_state import RecordEngine, RecordState
from services.notifications.sns.delivery_policy import (
    EFFECTIVE_POLICY_BYTES_MAX,
    DeliveryPolicy,
    effective_policy,
    effective_topic_policy,
)
from services.notifications.sns.records import Delivery, Message, Resource, Subscription, Topic

T = TypeVar("T")
_Definition: TypeAlias = Topic | Subscription | Resource

TOPIC = b"t"
SUBSCRIPTION = b"s"
MESSAGE = b"m"
REFERENCES = b"n"
DELIVERY = b"d"
BACKLOG = b"b"
DEDUPLICATION = b"u"
SEQUENCE = b"q"
PERIOD = b"p"
SIGNING_KEY = b"k"
RESOURCE = b"r"
MESSAGE_BYTES = b"z"
DEFINITION_BYTES_MAX = 32 << 20
"""The maximum total size of the topics, subscriptions and resources. Each counts as at least RECORD_BYTES_MIN."""
SHARE_BYTES_MAX = 8 << 20
"""The maximum size of a share: one user's topics and subscriptions, or all resources. The root key has no share."""
RECORD_BYTES_MIN = 1024
DELIVERY_BYTES = 64
"""The approximate stored size of a pending delivery."""


class Backlog(Struct, array_like=True, gc=False):
    """The progress of a subscription."""

    pending: int = 0
    first_sequence: int = 0
    """A lower bound of the first attempts' sequences. Scans start at it, and so skip older tombstones."""
    first_due_ms: int = 1
    """A lower bound of the retries' due times. It is at least 1, because first attempts are stored under 0."""
    discarded: int = 0
    error: str = ""


def _size(record: _Definition | None) -> int:
    """Returns the space that a record takes. An HTTP subscription reserves space for its `topic_policy`."""
    if record is None:
        return 0
    if isinstance(record, Subscription) and record.is_http:
        without_policy = replace(record, topic_policy="")
        size = len(encode(without_policy)) + EFFECTIVE_POLICY_BYTES_MAX
    else:
        size = len(encode(record))
    return max(RECORD_BYTES_MIN, size)


def _share(record: _Definition) -> str:
    """Returns the description of the share in which a record counts, or an empty string."""
    if isinstance(record, Resource):
        return "platform applications and endpoints"
    user = ""
    if isinstance(record, Topic):
        user = record.creator
    elif record.owner is not None:
        user = record.owner.name
    if not user:
        return ""
    return f"topics and subscriptions of the user {user}"


def _delivery_key(subscription_id: str, due_ms: int, sequence: int) -> bytes:
    return DELIVERY + subscription_id.encode() + due_ms.to_bytes(8) + sequence.to_bytes(8)


class SnsState(RecordState):
    """All topics, subscriptions and pending deliveries."""

    def __init__(self, engine: RecordEngine) -> None:
        super().__init__(engine)
        self.topics = self._load_all(TOPIC, Topic)
        self.subscriptions = self._load_all(SUBSCRIPTION, Subscription)
        """All subscriptions by ID, including deleted ones that have pending deliveries."""
        self.resources = self._load_all(RESOURCE, Resource)
        self.backlogs = self._load_all(BACKLOG, Backlog)
        self.by_topic: dict[str, dict[str, Subscription]] = {name: {} for name in self.topics}
        """The subscriptions that are not deleted, by topic and ID."""
        for subscription in self.subscriptions.values():
            if subscription.state != "deleted":
                self.by_topic[subscription.topic][subscription.id] = subscription
        self.last_sequence = self.load(SEQUENCE, int) or 0
        self.on_change: Callable[[str], None] = lambda _: None
        """Called with the ID of a subscription that has changed or has a new delivery."""
        self._share_bytes = Counter[str]()
        for records in self.topics, self.subscriptions, self.resources:
            for record in records.values():
                self._share_bytes[_share(record)] += _size(record)
        self._definition_bytes = self._share_bytes.total()

    def _load_all(self, prefix: bytes, kind: type[T]) -> dict[str, T]:
        return {key[1:].decode(): decode_record(value, kind) for key, value in self.scan(prefix, prefix + b"\xff")}

    def load(self, key: bytes, kind: type[T]) -> T | None:
        data = self.get(key)
        return None if data is None else decode_record(data, kind)

    @property
    def pending_deliveries(self) -> int:
        return sum(backlog.pending for backlog in self.backlogs.values())

    def live_bytes(self) -> int:
        """Returns the approximate size of the records."""
        return self.count(MESSAGE_BYTES) + self._definition_bytes + DELIVERY_BYTES * self.pending_deliveries

    def region_of(self, name: str) -> str | None:
        """Returns the region of the topic with a stored name, or None."""
        topic = self.topics.get(name)
        return None if topic is None else topic.region

    def require_topic(self, name: str) -> Topic:
        """Returns a topic. Raises CommandRefused if it does not exist."""
        if name not in self.topics:
            raise CommandRefused("NotFound", "Topic does not exist")
        return self.topics[name]

    def delivery_policy(self, subscription: Subscription) -> DeliveryPolicy:
        inherited = subscription.topic_policy if subscription.state == "deleted" else self._topic_policy(subscription)
        return effective_policy(inherited, subscription.attributes.get("DeliveryPolicy", ""))

    def _topic_policy(self, subscription: Subscription) -> str:
        topic = self.topics.get(subscription.topic)
        return topic.attributes.get("DeliveryPolicy", "") if topic else ""

    def message(self, sequence: int) -> Message | None:
        return self.load(MESSAGE + sequence.to_bytes(8), Message)

    def first_attempts(self, subscription_id: str) -> Iterator[Delivery]:
        """Returns the deliveries that have no failed attempt, in the order of publication."""
        first = self.backlogs[subscription_id].first_sequence
        start = _delivery_key(subscription_id, due_ms=0, sequence=first)
        end = _delivery_key(subscription_id, due_ms=1, sequence=0)
        rows = self.scan(start, end)
        return (decode_record(value, Delivery) for _, value in rows)

    def retries(self, subscription_id: str) -> Iterator[Delivery]:
        """Returns the deliveries that have a failed attempt, in the order of their due times."""
        first_ms = self.backlogs[subscription_id].first_due_ms
        start = _delivery_key(subscription_id, due_ms=first_ms, sequence=0)
        end = DELIVERY + subscription_id.encode() + b"\xff"
        rows = self.scan(start, end)
        return (decode_record(value, Delivery) for _, value in rows)

    # For commands

    def save(self, key: bytes, value: object) -> None:
        self.put(key, encode_record(value))

    def resize(self, old: _Definition | None, new: _Definition | None) -> None:
        """Accounts for a changed record, whose share is constant. Raises CommandRefused if it grows beyond a limit."""
        record = new or old
        assert record is not None
        growth = _size(new) - _size(old)
        share = _share(record)
        is_confirmation_or_deletion = (
            isinstance(old, Subscription) and isinstance(new, Subscription) and old.state != new.state
        )
        if growth > 0 and not is_confirmation_or_deletion:
            code = "SubscriptionLimitExceeded" if isinstance(new, Subscription) else "TopicLimitExceeded"
            if share and self._share_bytes[share] + growth > SHARE_BYTES_MAX:
                raise CommandRefused(code, f"The {share} exceed {SHARE_BYTES_MAX >> 20} MiB.")
            if self._definition_bytes + growth > DEFINITION_BYTES_MAX:
                limit = f"{DEFINITION_BYTES_MAX >> 20} MiB"
                raise CommandRefused(code, f"The topics, subscriptions and endpoints exceed {limit}.")
        self._definition_bytes += growth
        self._share_bytes[share] += growth
        if not self._share_bytes[share]:
            del self._share_bytes[share]

    def save_subscription(self, subscription: Subscription) -> None:
        """Stores a subscription with its next revision. The caller then calls `save_backlog`."""
        stored = replace(subscription, revision=subscription.revision + 1)
        if stored.state == "deleted" and stored.is_http:
            stored = replace(stored, topic_policy=effective_topic_policy(self._topic_policy(stored)))
        self.resize(self.subscriptions.get(stored.id), stored)
        self.subscriptions[stored.id] = stored
        self.by_topic[stored.topic][stored.id] = stored
        if stored.state == "deleted":
            del self.by_topic[stored.topic][stored.id]
        self.backlogs.setdefault(stored.id, Backlog())
        self.save(SUBSCRIPTION + stored.id.encode(), stored)

    def save_backlog(self, subscription_id: str) -> None:
        """Stores a changed backlog, or removes a deleted subscription whose backlog is empty."""
        key = subscription_id.encode()
        backlog = self.backlogs[subscription_id]
        if backlog.pending or self.subscriptions[subscription_id].state != "deleted":
            self.save(BACKLOG + key, backlog)
        else:
            self.resize(self.subscriptions.pop(subscription_id), None)
            del self.backlogs[subscription_id]
            self.delete(SUBSCRIPTION + key)
            self.delete(BACKLOG + key)
        self.on_change(subscription_id)

    def enqueue(self, message: Message, subscription_ids: list[str]) -> int:
        """Stores a message for subscriptions, and returns its sequence. The caller then calls `save_backlog`."""
        self.last_sequence += 1
        sequence = self.last_sequence
        self.save(SEQUENCE, sequence)
        if subscription_ids:
            data = encode_record(message)
            self.put(MESSAGE + sequence.to_bytes(8), data)
            self.save(REFERENCES + sequence.to_bytes(8), (len(subscription_ids), len(data)))
            self.add(MESSAGE_BYTES, len(data))
        value = encode_record(Delivery(sequence))
        for subscription_id in subscription_ids:
            self.put(_delivery_key(subscription_id, 0, sequence), value)
            self.backlogs[subscription_id].pending += 1
        return sequence

    def replace_delivery(self, subscription_id: str, old: Delivery, new: Delivery | None) -> bool:
        """Replaces a delivery with its retry, or removes it. Returns False if it is no longer pending."""
        key = _delivery_key(subscription_id, old.due_ms, old.sequence)
        suffix = old.sequence.to_bytes(8)
        if self.load(key, Delivery) != old:
            return False
        self.delete(key)
        backlog = self.backlogs[subscription_id]
        if new is not None:
            backlog.first_due_ms = min(backlog.first_due_ms, new.due_ms)
            self.save(_delivery_key(subscription_id, new.due_ms, new.sequence), new)
            return True
        backlog.pending -= 1
        references, size = self.load(REFERENCES + suffix, tuple[int, int]) or (0, 0)
        if references > 1:
            self.save(REFERENCES + suffix, (references - 1, size))
        else:
            self.add(MESSAGE_BYTES, -size)
            self.delete(REFERENCES + suffix)
            self.delete(MESSAGE + suffix)
        return True
