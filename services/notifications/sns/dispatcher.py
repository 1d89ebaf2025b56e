"""The leader's work: one task per subscription with a backlog delivers a batch, records the results, and repeats.

A delivery stays pending until `RecordAttempts` has committed its result, and a new leader starts with the oldest
pending one. Delivery is therefore at least once. A queue receives a batch only after it has accepted the previous one,
and a FIFO queue discards a repeated batch, which keeps groups in order.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from itertools import chain, count, islice, takewhile, zip_longest
from typing import NamedTuple, TypeAlias, TypeVar

from prometheus_client import Counter

from cluster.delivery import DeliveryFailed, HttpTarget, TargetSender
from cluster.jobs import run_job
from cluster.replica import ReplicaError
from cluster.replica.batching import BATCH_BYTES_MAX
from net.http.url import split_credentials
from net.resilience.retries import Backoff
from runtime.tasks import TaskScope, wait_for_event
from services.notifications.sns.commands import Attempt, RecordAttempts
from services.notifications.sns.delivery_policy import DeliveryPolicy, effective_policy
from services.notifications.sns.grants import subscriber_denial
from services.notifications.sns.records import Delivery, Message, Subscription, arn_resource
from services.notifications.sns.rendering import Rendering
from services.notifications.sns.store import TopicStore, message_size

T = TypeVar("T")
Failures: TypeAlias = list[DeliveryFailed | None]
RepeatDelivery: TypeAlias = Callable[[str, Callable[[], Awaitable[object]]], Awaitable[None]]
"""Gets the topic of each delivered message, and a function that delivers it again. Fault rules may call that."""

BATCH_MESSAGES_MAX = 100
ENDPOINT_REQUESTS_MAX, REQUESTS_MAX = 16, 1024
"""The concurrent requests to one HTTP endpoint, and the total that the subscriptions share. Each has at least one."""
LOADED_BYTES_MAX = 32 << 20
"""The total size of the batches, which the subscriptions share. Each may always have one message."""
HTTP_TIMEOUT_S, QUEUE_TIMEOUT_S = 15.0, 5.0
WAIT_S_MAX = 1.0
"""The longest sleep before the clock is read again, because the clock can be stepped."""
BACKOFF = Backoff(base_delay_s=0.1, delay_s_max=2.0)

_log = logging.getLogger(__name__)


class _Item(NamedTuple):
    delivery: Delivery
    message: Message
    body: str


class Dispatcher:
    """Delivers pending messages while this member leads."""

    def __init__(
        self,
        store: TopicStore,
        sender: TargetSender,
        public_url: str,
        results: Counter,
        repeat_delivery: RepeatDelivery,
    ) -> None:
        """Creates the dispatcher of one term. `results` counts attempts by their label `result`."""
        self._store, self._sender, self._access = store, sender, store.access
        self._public_url, self._results, self._repeat_delivery = public_url, results, repeat_delivery
        self._state = store.shard.state
        self._wakeups: dict[str, asyncio.Event] = {}
        """An event for each subscription that has a task."""
        self._rendering = asyncio.Lock()
        """Limits the work in one iteration of the event loop to one message, however many tasks are ready."""

    async def run(self) -> None:
        """Runs until it is cancelled, which also cancels the attempts in progress."""
        state = self._state = await self._persist(self._store.shard.read)
        changed, has_changes = dict.fromkeys(state.backlogs), asyncio.Event()

        def on_change(subscription_id: str) -> None:
            changed[subscription_id] = None
            has_changes.set()

        state.on_change = on_change
        try:
            async with TaskScope("dispatcher") as scope:
                while True:
                    for each in changed:
                        if each in self._wakeups:
                            self._wakeups[each].set()
                        elif each in state.backlogs and state.backlogs[each].pending:
                            self._wakeups[each] = asyncio.Event()
                            scope.spawn(run_job("delivery", partial(self._drain, each), each), name="delivery")
                    changed.clear()
                    has_changes.clear()
                    await has_changes.wait()
        finally:
            state.on_change = lambda _: None

    async def _persist(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Repeats an operation on the cluster until it succeeds or fails permanently."""
        for failures in count():
            try:
                return await operation()
            except (ReplicaError, DeliveryFailed) as error:
                if isinstance(error, DeliveryFailed) and not error.retryable:
                    raise
                if failures % 100 == 10:
                    _log.warning("SNS deliveries are delayed", extra={"reason": str(error)})
            await asyncio.sleep(BACKOFF.delay_s(min(failures, 10), self._store.random))
        raise AssertionError("unreachable")

    async def _drain(self, subscription_id: str) -> None:
        state, wakeup, first_sequence, is_abandoned = self._state, self._wakeups[subscription_id], 0, False
        while (backlog := state.backlogs.get(subscription_id)) is not None and backlog.pending:
            wakeup.clear()
            subscription = state.subscriptions[subscription_id]
            topic = state.topics.get(subscription.topic)
            texts = (each.attributes.get("DeliveryPolicy", "") if each else "" for each in (topic, subscription))
            policy = effective_policy(*texts)
            due, wait_s = self._select(subscription, policy, max(first_sequence, backlog.first_sequence))
            # Without the users, the subscriber's grants would appear to be revoked.
            if not due or (self._access and subscription.subscriber and self._access.directory is None):
                await wait_for_event(wakeup, wait_s)
                continue
            if is_abandoned:
                attempts, error = [Attempt(each) for each in due], ""
            else:
                attempts, error = await self._deliver(subscription, policy, due)
                is_abandoned = bool(error) and subscription.is_http and subscription.state == "deleted"
            await self._persist(partial(self._store.shard.propose, RecordAttempts(subscription_id, attempts, error)))
            finished = (each.delivery.sequence + 1 for each in attempts if not each.delivery.due_ms)
            first_sequence = max(finished, default=first_sequence)
            if subscription.is_http and policy.receives_per_s_max and not is_abandoned:
                await asyncio.sleep(len(attempts) / policy.receives_per_s_max)
        del self._wakeups[subscription_id]

    def _select(self, subscription: Subscription, policy: DeliveryPolicy, first: int) -> tuple[list[Delivery], float]:
        """Returns the deliveries that are due, and the time to wait if there are none."""
        fresh = self._state.first_attempts(subscription.id, first)
        if not subscription.is_http:
            return [*islice(fresh, BATCH_MESSAGES_MAX)], WAIT_S_MAX
        share = max(1, REQUESTS_MAX // len(self._wakeups))
        limit = min(ENDPOINT_REQUESTS_MAX, share, policy.receives_per_s_max or share)
        retries, now_ms = [*islice(self._state.retries(subscription.id), limit)], self._store.now_ms()
        due = takewhile(lambda each: each.due_ms <= now_ms or subscription.state == "deleted", retries)
        alternating = filter(None, chain.from_iterable(zip_longest(due, fresh)))
        wait_s = (retries[0].due_ms - now_ms) / 1000 if retries else WAIT_S_MAX
        return [*islice(alternating, limit)], min(WAIT_S_MAX, max(0.001, wait_s))

    async def _render(self, subscription: Subscription, due: list[Delivery]) -> tuple[Rendering, list[_Item]]:
        """Returns the messages of the first deliveries, up to the subscription's share of the memory."""
        has_document = subscription.is_http or not (subscription.is_raw or subscription.protocol in ("email", "sms"))
        is_signed = has_document and not subscription.topic.endswith(".fifo")
        signer = await self._persist(self._store.signer) if is_signed else None
        base_url = self._public_url or subscription.base_url
        rendering = Rendering(subscription, base_url, signer, links_have_token=self._access is not None)
        items, bytes_left = list[_Item](), min(BATCH_BYTES_MAX, LOADED_BYTES_MAX // len(self._wakeups))
        for delivery in due:
            async with self._rendering:
                await asyncio.sleep(0)
                if (message := self._state.message(delivery.sequence)) is None:
                    continue  # A former leader has just recorded the delivery.
                body = rendering.body(message, delivery.sequence)
            bytes_left -= len(body.encode()) + (0 if subscription.is_http else message_size(message))
            if items and bytes_left < 0:
                break
            items.append(_Item(delivery, message, body))
        return rendering, items

    async def _deliver(
        self, subscription: Subscription, policy: DeliveryPolicy, due: list[Delivery]
    ) -> tuple[list[Attempt], str]:
        """Attempts the first deliveries. Returns their results, and the reason of the last failure."""
        rendering, items = await self._render(subscription, due)
        failures: Failures
        if denial := subscriber_denial(self._access, subscription):
            failures = [DeliveryFailed(denial, retryable=False)] * len(items)
        else:
            failures = await self._send(rendering, policy, items)
        attempts, undeliverable, error, is_deleted = [], [], "", subscription.state == "deleted"
        for item, failure in zip(items, failures, strict=True):
            delivery, error = item.delivery, str(failure or error)
            if failure is None:
                self._results.labels("delivered").inc()
                attempts.append(Attempt(delivery))
                if not item.message.deduplication_id and subscription.protocol in ("sqs", "http", "https"):
                    await self._repeat_delivery(subscription.topic, partial(self._send, rendering, policy, [item]))
            elif failure.retryable and not is_deleted and (delay_s := policy.delay_s(delivery.retries + 1)) is not None:
                self._results.labels("retried").inc()
                retry = Delivery(delivery.sequence, delivery.retries + 1, self._store.now_ms() + int(delay_s * 1000))
                attempts.append(Attempt(delivery, retry))
            elif item.message.type == "Notification":
                undeliverable.append(item)
            else:
                attempts.append(Attempt(delivery))
        if undeliverable:
            attempts += await self._move_to_dead_letter_queue(rendering, undeliverable, error)
        return attempts, error

    async def _move_to_dead_letter_queue(self, rendering: Rendering, items: list[_Item], error: str) -> list[Attempt]:
        subscription, discarded = rendering.subscription, [True] * len(items)
        if (queue := subscription.dead_letter_queue) and not subscriber_denial(self._access, subscription, queue):
            discarded = [each is not None for each in await self._send_to_queue(rendering, queue, items)]
        self._results.labels("dead-lettered").inc(discarded.count(False))
        if any(discarded) and subscription.state != "deleted":
            self._results.labels("discarded").inc(sum(discarded))
            fields = {"subscription": subscription.arn, "messages": sum(discarded), "reason": error}
            _log.warning("undeliverable SNS messages were discarded", extra=fields)
        return [Attempt(item.delivery, None, each) for item, each in zip(items, discarded, strict=True)]

    async def _send(self, rendering: Rendering, policy: DeliveryPolicy, items: Sequence[_Item]) -> Failures:
        """Returns the failure of each item, or None. Only an HTTP endpoint has retryable failures."""
        subscription = rendering.subscription
        if subscription.protocol == "sqs":
            return await self._send_to_queue(rendering, arn_resource(subscription.endpoint), items)
        if subscription.is_http:
            return await asyncio.gather(*(self._post(rendering, policy, item) for item in items))
        for _, message, body in items:
            is_notification = message.type == "Notification"
            subject = "AWS Notification Message" if is_notification else "AWS Notification - Subscription Confirmation"
            mail = f"{message.id}.{subscription.id}", subscription.endpoint, message.subject or subject, body
            await self._persist(partial(self._store.store_mail, *mail))
        return [None] * len(items)

    async def _send_to_queue(self, rendering: Rendering, queue: str, items: Sequence[_Item]) -> Failures:
        messages = [rendering.sqs_message(each.message, each.body) for each in items]
        try:
            await self._persist(partial(self._sender.send_to_sqs, queue, messages, QUEUE_TIMEOUT_S))
        except DeliveryFailed as error:
            if error.is_target_missing or len(items) == 1:
                return [error] * len(items)
            return [(await self._send_to_queue(rendering, queue, [each]))[0] for each in items]
        return [None] * len(items)

    async def _post(self, rendering: Rendering, policy: DeliveryPolicy, item: _Item) -> DeliveryFailed | None:
        url, credentials = split_credentials(rendering.subscription.endpoint)
        target = HttpTarget(url, headers=rendering.http_headers(item.message, policy.content_type, credentials))
        try:
            await self._sender.send(target, item.message.id, item.body.encode(), HTTP_TIMEOUT_S)
        except DeliveryFailed as error:
            return error
        return None
