"""The leader's work: one task per subscription with due messages delivers a batch, records the results, and repeats.

A delivery stays pending until `RecordAttempts` has committed its result, and a new leader starts with the oldest
pending one. Delivery is therefore at least once. A queue receives a batch only after it has accepted the previous one,
and a FIFO queue discards a repeated batch, which keeps groups in order.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Collection
from functools import partial
from itertools import chain, islice, takewhile, zip_longest

from msgspec.structs import replace
from prometheus_client import Counter

from cluster.delivery import DeliveryFailed, TargetSender
from cluster.jobs import run_job
from cluster.replica.batching import BATCH_BYTES_MAX
from runtime.clock_offset import Unfinished, wait_until_delivered
from runtime.tasks import TaskScope
from services.notifications.sns.commands import Attempt, RecordAttempts
from services.notifications.sns.delivery_policy import DeliveryPolicy
from services.notifications.sns.records import Delivery, Subscription
from services.notifications.sns.retrying import Retries
from services.notifications.sns.sending import HttpRequest, MessageSender, Outcome, RepeatDelivery
from services.notifications.sns.store import TopicStore
from services.notifications.sns.wakeups import Wakeups

BATCH_MESSAGES_MAX = 100
ENDPOINT_REQUESTS_MAX = 16
SHARED_REQUESTS = 1024
"""The number of HTTP requests that the active subscriptions divide equally. Each may always start one."""
SHARED_BYTES = 32 << 20
"""The total size of the batches, which the subscriptions share. Each may always have one message."""
PREDECESSOR_POLL_MS = 1000

_log = logging.getLogger(__name__)


def _next_batch_messages(limit: int, selected: int, done: int) -> int:
    """Returns the limit for the next batch, after `done` of the `selected` deliveries were sent under `limit`."""
    if done < selected:  # After a batch was cut short, a full one would mostly be rendered in vain.
        limit = 1
    return min(BATCH_MESSAGES_MAX, max(2 * done, limit))


class Dispatcher:
    """Delivers pending messages while this member leads."""

    def __init__(
        self,
        store: TopicStore,
        sender: TargetSender,
        public_url: str,
        results: Counter,
        repeat_delivery: RepeatDelivery,
        *,
        holds_http: bool = False,
    ) -> None:
        """Creates the dispatcher of one term. `results` counts attempts by their label `result`."""
        self._store = store
        self._state = store.shard.state
        self._results = results
        self._holds_http = holds_http
        self._retries = Retries(store.random)
        self._sender = MessageSender(store, sender, self._retries, public_url, repeat_delivery)
        self._wakeups = Wakeups(store.now_ms)
        self._active: dict[str, asyncio.Event] = {}
        """The subscriptions that have a delivery task, each with the event that wakes the task."""

    async def run(self) -> None:
        """Runs until it is cancelled, which also cancels the attempts in progress."""
        state = await self._retries.persist(self._store.shard.read)
        self._state = state
        self._sender.state = state

        def resume(subscription_id: str) -> None:
            if subscription_id in self._active:
                self._active[subscription_id].set()
            elif subscription_id in state.backlogs and state.backlogs[subscription_id].pending:
                self._active[subscription_id] = asyncio.Event()
                drain = partial(self._drain, subscription_id)
                scope.spawn(run_job("delivery", drain, subscription_id), name="delivery")

        state.on_change = self._wakeups.wake
        try:
            async with TaskScope("dispatcher") as scope:
                pending_ids = (name for name, backlog in state.backlogs.items() if backlog.pending)
                await self._wakeups.run(pending_ids, resume)
        finally:
            state.on_change = lambda _: None
            self._store.forget_signatures()

    async def catch_up(self) -> Unfinished:
        """Starts the retries that are due after an advance of the clock, and waits for a limited time for results."""
        for subscription_id, backlog in self._state.backlogs.items():
            if backlog.pending:
                self._wakeups.wake(subscription_id)
        await wait_until_delivered(self._is_idle)
        return Unfinished(pending=[] if self._is_idle() else ["SNS messages"])

    def _is_idle(self) -> bool:
        return self._wakeups.is_idle and not self._active

    async def _drain(self, subscription_id: str) -> None:
        """Sends one batch at a time, except to an HTTP endpoint, where a slow request must not delay the others.

        Returns when no message is due or in progress.
        """
        state = self._state
        wakeup = self._active[subscription_id]
        in_flight = dict[int, int]()  # The size of each running HTTP request, by its message's sequence.
        abandon_reason = ""  # The first error of a deleted subscription, which fails its remaining messages.
        batch_messages = BATCH_MESSAGES_MAX

        async def post(subscription: Subscription, policy: DeliveryPolicy, request: list[HttpRequest]) -> None:
            """Sends the only request in a list. It pops the request to free it before a dead letter has to wait."""
            nonlocal abandon_reason
            outcome = await self._sender.post(subscription, request.pop(), abandon_reason)
            attempts, error = await self._resolve(subscription, policy, [outcome])
            if subscription.state == "deleted" and outcome.is_notification:
                abandon_reason = abandon_reason or error
            await self._record(subscription, attempts, error)
            del in_flight[outcome.delivery.sequence]
            wakeup.set()

        def start(subscription: Subscription, policy: DeliveryPolicy, requests: list[HttpRequest]) -> None:
            for request in requests:
                in_flight[request.delivery.sequence] = request.size
                scope.spawn(post(subscription, policy, [request]), name="request")

        def has_pending() -> bool:
            backlog = state.backlogs.get(subscription_id)
            return backlog is not None and backlog.pending > 0

        async with TaskScope("subscription") as scope:
            while has_pending() or in_flight:
                wakeup.clear()
                if not has_pending():
                    await wakeup.wait()
                    continue
                subscription = state.subscriptions[subscription_id]
                policy = state.delivery_policy(subscription)
                share_bytes = min(BATCH_BYTES_MAX, SHARED_BYTES // len(self._active))
                bytes_max = share_bytes - sum(in_flight.values())
                due = self._select(subscription, policy, in_flight, batch_messages)
                if not due or bytes_max <= 0:
                    if not in_flight:
                        break
                    await wakeup.wait()
                elif subscription.is_http:
                    requests = await self._sender.prepare_requests(subscription, due, bytes_max)
                    subscription = self._sender.current(subscription)
                    policy = state.delivery_policy(subscription)
                    start(subscription, policy, requests)
                    started = len(requests)
                    del requests  # They must not stay in memory while this task waits.
                    if policy.receives_per_s_max and not abandon_reason:
                        await asyncio.sleep(started / policy.receives_per_s_max)
                else:
                    done = await self._deliver(subscription, policy, due, bytes_max)
                    batch_messages = _next_batch_messages(batch_messages, len(due), done)
            del self._active[subscription_id]
            if not self._active:
                self._store.forget_signatures()

    def _select(
        self, subscription: Subscription, policy: DeliveryPolicy, in_flight: Collection[int], batch_messages: int
    ) -> list[Delivery]:
        """Returns the due deliveries whose sequences are not `in_flight`. Requests a wakeup for later ones."""
        if self._holds_http and subscription.is_http:
            return []
        now_ms = self._store.now_ms()
        if any(predecessor in self._state.subscriptions for predecessor in subscription.predecessors):
            self._wakeups.wake_at(subscription.id, now_ms + PREDECESSOR_POLL_MS)
            return []

        def is_idle(delivery: Delivery) -> bool:
            return delivery.sequence not in in_flight

        first_attempts = filter(is_idle, self._state.first_attempts(subscription.id))
        if not subscription.is_http:
            return list(islice(first_attempts, batch_messages))
        limit = self._startable_requests(policy, len(in_flight))
        idle_retries = filter(is_idle, self._state.retries(subscription.id))  # In order of due time.
        retries = list(islice(idle_retries, limit))
        if retries and retries[0].due_ms > now_ms:
            self._wakeups.wake_at(subscription.id, retries[0].due_ms)
        if subscription.state != "deleted":  # The retries of a deleted subscription do not wait for their due time.
            retries = list(takewhile(lambda retry: retry.due_ms <= now_ms, retries))
        # Retries and first attempts alternate, so that neither kind starves the other.
        pairs = zip_longest(retries, first_attempts)
        alternating = filter(None, chain.from_iterable(pairs))
        return list(islice(alternating, limit))

    def _startable_requests(self, policy: DeliveryPolicy, running: int) -> int:
        """Returns how many requests an HTTP subscription may start in addition to its `running` ones."""
        share = max(1, SHARED_REQUESTS // len(self._active))
        limit = min(ENDPOINT_REQUESTS_MAX, share) - running
        if policy.receives_per_s_max:
            limit = min(limit, policy.receives_per_s_max)
        return max(0, limit)

    async def _deliver(
        self, subscription: Subscription, policy: DeliveryPolicy, due: list[Delivery], bytes_max: int
    ) -> int:
        """Sends the first deliveries to a queue or the inbox, records their results, and returns their number.

        It records each accepted part of a batch before it waits for a full queue again, because a FIFO queue
        deduplicates a repeated delivery for only five minutes.
        """
        outcomes = await self._sender.send_batch(subscription, due, bytes_max)
        has_fifo_dead_letters = (
            subscription.topic.endswith(".fifo") and self._sender.current(subscription).dead_letter_queue
        )
        if has_fifo_dead_letters and any(outcome.failure for outcome in outcomes):
            del outcomes[1:]  # Only the first message becomes a dead letter. The others stay pending.
        attempts, error = await self._resolve(subscription, policy, outcomes)
        await self._record(subscription, attempts, error)
        return len(outcomes)

    async def _record(self, subscription: Subscription, attempts: list[Attempt], error: str) -> None:
        command = RecordAttempts(subscription.id, attempts, error)
        await self._retries.persist(partial(self._store.shard.propose, command))

    async def _resolve(
        self, subscription: Subscription, policy: DeliveryPolicy, outcomes: list[Outcome]
    ) -> tuple[list[Attempt], str]:
        """Schedules retries and sends dead letters. Returns the results to record, and the last error."""
        attempts = []
        undeliverable = []
        error = ""
        is_deleted = subscription.state == "deleted"
        for delivery, failure, is_notification in outcomes:
            if failure is None:
                self._results.labels("delivered").inc()
                attempts.append(Attempt(delivery))
                continue
            error = str(failure)
            may_retry = failure.retryable and not is_deleted
            delay_s = policy.delay_s(delivery.retries + 1) if may_retry else None
            if delay_s is not None:
                self._results.labels("retried").inc()
                due_ms = self._store.now_ms() + int(delay_s * 1000)
                retry = Delivery(delivery.sequence, delivery.retries + 1, due_ms)
                attempts.append(Attempt(delivery, retry))
            elif is_notification:
                undeliverable.append((delivery, error))
            else:
                attempts.append(Attempt(delivery))
        if undeliverable:
            moved, error = await self._move_to_dead_letter_queue(subscription, undeliverable, error)
            attempts += moved
        return attempts, error

    async def _move_to_dead_letter_queue(
        self, subscription: Subscription, deliveries: list[tuple[Delivery, str]], error: str
    ) -> tuple[list[Attempt], str]:
        """Sends dead letters, and logs the reason of each delivery. As in SNS, a dead letter does not contain it."""
        attempts = []
        failures = []
        moved = defaultdict[str, int](int)
        for delivery, reason in deliveries:
            failure = await self._send_dead_letter(subscription, delivery)
            attempts.append(Attempt(delivery, is_discarded=failure is not None))
            if failure is None:
                moved[reason] += 1
            else:
                failures.append(failure)
        for reason, count in moved.items():
            fields = {"subscription": subscription.arn, "messages": count, "reason": reason}
            _log.warning("undeliverable SNS messages were moved to the dead-letter queue", extra=fields)
        self._results.labels("dead-lettered").inc(len(deliveries) - len(failures))
        if failures:
            if subscription.dead_letter_queue:
                error += f"; dead letter: {failures[0]}"
            self._results.labels("discarded").inc(len(failures))
            fields = {"subscription": subscription.arn, "messages": len(failures), "reason": error}
            _log.warning("undeliverable SNS messages were discarded", extra=fields)
        return attempts, error

    async def _send_dead_letter(self, subscription: Subscription, delivery: Delivery) -> DeliveryFailed | None:
        """Returns None if the dead-letter queue has accepted a message, as raw text or as a document.

        It may reject one form for the same reason as the subscribed queue, such as a character or the size. As in SNS,
        a dead letter has no error attributes.
        """
        send = partial(self._sender.send_to_queue, due=[delivery], bytes_max=0, is_dead_letter=True)
        while queue := self._sender.current(subscription).dead_letter_queue:
            _, failure = await send(subscription, queue)
            if failure is not None and not failure.is_target_missing:
                opposite_raw = "false" if subscription.is_raw else "true"
                other_form = replace(subscription, attributes={"RawMessageDelivery": opposite_raw})
                _, failure = await send(other_form, queue)
            # A failure is final unless the redrive policy has changed during the request.
            if failure is None or queue == self._sender.current(subscription).dead_letter_queue:
                return failure
        return DeliveryFailed("there is no dead-letter queue", retryable=False)
