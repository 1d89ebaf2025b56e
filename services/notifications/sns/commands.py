"""The commands that change the state of SNS. The proposer validates attributes and evaluates filter policies."""

from collections.abc import Collection

from msgspec import Struct
from msgspec.structs import replace

from cluster.replica import Command, CommandRefused
from services.notifications.sns.records import (
    DEFAULT_MESSAGE_BYTES_MAX,
    Delivery,
    Message,
    Resource,
    Subscription,
    Topic,
)
from services.notifications.sns.state import DEDUPLICATION, PERIOD, RESOURCE, SIGNING_KEY, TOPIC, SnsState

CONFLICT = "ConcurrentAccess"
"""The code of a command that is based on an outdated record. The proposer reads the record again."""
TOPIC_SUBSCRIPTIONS_MAX = 500
FILTER_POLICIES_MAX = 200
LARGE_TOPIC_QUEUES_MAX = 100
DEDUPLICATION_MS = 300_000


def _check_large_topic(topic: Topic, subscriptions: Collection[Subscription]) -> None:
    """Applies the limits of a topic for large messages, of which each delivery holds a copy in memory."""
    if topic.message_bytes_max <= DEFAULT_MESSAGE_BYTES_MAX:
        return
    has_only_queues = all(subscription.protocol == "sqs" for subscription in subscriptions)
    if len(subscriptions) > LARGE_TOPIC_QUEUES_MAX or not has_only_queues:
        limit = f"at most {LARGE_TOPIC_QUEUES_MAX} subscriptions, all of them queues"
        reason = f"a topic with a MaximumMessageSize above {DEFAULT_MESSAGE_BYTES_MAX} has {limit}"
        raise CommandRefused("InvalidParameter", f"Invalid parameter: {reason}")


class PutTopic(Command[SnsState, None], tag="PutTopic"):
    """Stores a topic if the stored one has the same ID and revision. The revision 0 creates it."""

    topic: Topic

    def apply(self, state: SnsState) -> None:
        topic = self.topic
        old = state.topics.get(self.topic.name)
        is_replaced = old is not None and old.id != topic.id
        stored_revision = old.revision if old else 0
        if is_replaced or topic.revision != stored_revision:
            raise CommandRefused(CONFLICT, "The topic was changed concurrently.")
        _check_large_topic(topic, state.by_topic.get(topic.name, {}).values())
        topic = replace(topic, revision=topic.revision + 1)
        state.resize(old, topic)
        state.topics[topic.name] = topic
        state.by_topic.setdefault(topic.name, {})
        state.save(TOPIC + topic.name.encode(), topic)


class DeleteTopic(Command[SnsState, None], tag="DeleteTopic"):
    """Deletes a topic and its subscriptions, if it exists."""

    name: str

    def apply(self, state: SnsState) -> None:
        if self.name not in state.topics:
            return
        for subscription in [*state.by_topic[self.name].values()]:
            state.save_subscription(replace(subscription, state="deleted"))
            state.save_backlog(subscription.id)
        state.resize(state.topics.pop(self.name), None)
        del state.by_topic[self.name]
        state.delete(TOPIC + self.name.encode())


class PutSubscription(Command[SnsState, None], tag="PutSubscription"):
    """Stores a subscription if the stored one has the same revision. The revision 0 creates it."""

    subscription: Subscription
    confirmation: Message | None = None
    """A message for this subscription alone."""

    def apply(self, state: SnsState) -> None:
        new = self.subscription
        existing = state.by_topic[state.require_topic(new.topic).name]
        is_creation = new.revision == 0
        if not is_creation:
            is_outdated = new.id not in existing or existing[new.id].revision != new.revision
        else:
            is_outdated = new.destination in (other.destination for other in existing.values())
        if is_outdated:
            raise CommandRefused(CONFLICT, "The subscription was changed concurrently.")
        if is_creation and len(existing) >= TOPIC_SUBSCRIPTIONS_MAX:
            reason = f"A topic has at most {TOPIC_SUBSCRIPTIONS_MAX} subscriptions."
            raise CommandRefused("SubscriptionLimitExceeded", reason)
        if is_creation:
            _check_large_topic(state.topics[new.topic], [*existing.values(), new])
        filtered_ids = {other.id for other in existing.values() if "FilterPolicy" in other.attributes}
        adds_filter = "FilterPolicy" in new.attributes and new.id not in filtered_ids
        if adds_filter and len(filtered_ids) >= FILTER_POLICIES_MAX:
            reason = f"A topic has at most {FILTER_POLICIES_MAX} filter policies."
            raise CommandRefused("FilterPolicyLimitExceeded", reason)
        state.save_subscription(new)
        if self.confirmation is not None:
            state.enqueue(self.confirmation, [new.id])
        state.save_backlog(new.id)


class PutResource(Command[SnsState, None], tag="PutResource"):
    """Replaces a resource that equals `old`. None means absent. Deleting an application deletes its endpoints."""

    path: str
    old: Resource | None
    new: Resource | None

    def apply(self, state: SnsState) -> None:
        resources = state.resources
        new = self.new
        is_outdated = resources.get(self.path) != self.old
        if new and new.application and not self.old:  # The command creates an endpoint.
            is_application_missing = new.application not in resources
            if is_application_missing or any(map(new.has_same_token, resources.values())):
                is_outdated = True
        if is_outdated:
            raise CommandRefused(CONFLICT, "The resource was changed concurrently.")
        if new:
            state.resize(self.old, new)
            resources[self.path] = new
            state.save(RESOURCE + self.path.encode(), new)
            return
        deleted_paths = [path for path, resource in resources.items() if self.path in (path, resource.application)]
        for path in deleted_paths:
            state.resize(resources.pop(path), None)
            state.delete(RESOURCE + path.encode())


class Publication(Struct, frozen=True, array_like=True):
    """A message, with the subscriptions that it matches."""

    message: Message
    subscription_ids: list[str]
    deduplication_key: str
    """The key under which a FIFO topic recognizes a repetition, or empty."""


class Receipt(Struct, frozen=True, array_like=True):
    """The identity of a published message."""

    message_id: str
    sequence: int
    time_ms: int


class Publish(Command[SnsState, list[Receipt]], tag="Publish"):
    """Stores messages with their deliveries. A duplicate gets the receipt of the original."""

    topic: str
    topic_id: str
    publications: list[Publication]

    def apply(self, state: SnsState) -> list[Receipt]:
        if state.require_topic(self.topic).id != self.topic_id:
            raise CommandRefused("NotFound", "Topic does not exist")
        receipts = []
        changed_ids = dict[str, None]()
        batch_receipts = dict[bytes, Receipt]()
        for publication in self.publications:
            message = publication.message
            key = (self.topic_id + publication.deduplication_key).encode()
            receipt = None
            if publication.deduplication_key:
                receipt = batch_receipts.get(key) or _find_original(state, key, message.time_ms)
            if receipt is None:
                ids = [
                    subscription_id
                    for subscription_id in publication.subscription_ids
                    if subscription_id in state.by_topic[self.topic]
                ]
                changed_ids.update(dict.fromkeys(ids))
                sequence = state.enqueue(message, ids)
                receipt = Receipt(message.id, sequence, message.time_ms)
                batch_receipts[key] = receipt
                if publication.deduplication_key:
                    period = message.time_ms // DEDUPLICATION_MS
                    state.save(_period_prefix(period) + key, receipt)
            receipts.append(receipt)
        for subscription_id in changed_ids:
            state.save_backlog(subscription_id)
        return receipts


def _period_prefix(period: int) -> bytes:
    return DEDUPLICATION + max(0, period).to_bytes(8)


def _find_original(state: SnsState, key: bytes, now_ms: int) -> Receipt | None:
    """Returns the receipt of a recent message with a deduplication key, and deletes expired periods."""
    period = now_ms // DEDUPLICATION_MS
    if state.load(PERIOD, int) != period:
        state.delete_range(DEDUPLICATION, _period_prefix(period - 2))
        state.save(PERIOD, period)
    # The next period is included because the clock of the original's proposer may have been slightly ahead.
    for candidate_period in (period, period - 1, period + 1):
        receipt = state.load(_period_prefix(candidate_period) + key, Receipt)
        if receipt and now_ms - receipt.time_ms < DEDUPLICATION_MS:
            return receipt
    return None


class Attempt(Struct, frozen=True, array_like=True, gc=False):
    """The result of an attempt: the delivery has finished, unless it has a `retry`."""

    delivery: Delivery
    retry: Delivery | None = None
    is_discarded: bool = False


class RecordAttempts(Command[SnsState, None], tag="RecordAttempts"):
    """Stores the results of one subscription's attempts. A result that is already recorded is ignored."""

    subscription_id: str
    attempts: list[Attempt]
    error: str

    def apply(self, state: SnsState) -> None:
        if (backlog := state.backlogs.get(self.subscription_id)) is None:
            return
        # Only a retry has a due time.
        has_first_attempt = any(not attempt.delivery.due_ms for attempt in self.attempts)
        has_retry = any(attempt.delivery.due_ms for attempt in self.attempts)
        if has_first_attempt:
            oldest = next(state.first_attempts(self.subscription_id), None)
            backlog.first_sequence = oldest.sequence if oldest else state.last_sequence
        if has_retry:
            earliest = next(state.retries(self.subscription_id), None)
            # 1 is the lowest due time of a retry, because first attempts are stored under 0.
            backlog.first_due_ms = earliest.due_ms if earliest else 1
        for attempt in self.attempts:
            was_pending = state.replace_delivery(self.subscription_id, attempt.delivery, attempt.retry)
            if was_pending and attempt.is_discarded:
                backlog.discarded += 1
        if self.error:
            backlog.error = self.error
        elif not backlog.discarded and not backlog.pending:
            backlog.error = ""
        state.save_backlog(self.subscription_id)


class SetSigningKey(Command[SnsState, None], tag="SetSigningKey"):
    """Stores the key that signs messages, unless there is one."""

    key: bytes

    def apply(self, state: SnsState) -> None:
        if state.get(SIGNING_KEY) is None:
            state.save(SIGNING_KEY, self.key)
