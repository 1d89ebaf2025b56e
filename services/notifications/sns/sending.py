"""Renders pending messages, and sends them to a queue, an HTTP endpoint or the inbox with the subscriber's grants.

A message for a queue or the inbox is in memory only during a request, and is rendered again for a retry. A subscription
that waits therefore takes no memory from the others.
"""

import asyncio
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias, TypeVar

from cluster.aws.regions import plain_name
from cluster.delivery import DeliveryFailed, HttpTarget, TargetSender
from net.http.url import split_credentials
from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from runtime.pacing import CooperativeYielder
from services.notifications.sns.commands import RecordAttempts
from services.notifications.sns.grants import delivery_denial
from services.notifications.sns.records import Delivery, Message, Subscription
from services.notifications.sns.rendering import Rendering
from services.notifications.sns.retrying import Retries, is_reported
from services.notifications.sns.store import TopicStore, message_size

RepeatDelivery: TypeAlias = Callable[[str, Callable[[], Awaitable[object]]], Awaitable[None]]
"""A hook that receives the topic of each delivered message and a function with which a fault rule can repeat it."""

REQUESTS_BYTES_MAX = 64 << 20
"""The memory budget of the requests to queues and HTTP endpoints. A large request waits until it has room.

With much more, requests to the brokers would time out, be stored, and be repeated.
"""
QUEUE_REQUEST_BYTES = 128 << 10
"""The fixed charge of a request to the brokers, in addition to its messages. It also limits the number of requests."""
MESSAGE_BYTES = 2000
ATTRIBUTE_BYTES = 500
"""The fixed charges of a message and of each of its attributes, in addition to their text."""
# The approximate CPU time of each step, which decides when rendering yields to the event loop.
REQUEST_COST_US = 300
MESSAGE_COST_US = 50
SIGNATURE_COST_US = 500
RENDERED_BYTES_PER_US = 200
INBOX_WRITES_MAX = 8
HTTP_TIMEOUT_S = 15.0
QUEUE_TIMEOUT_S = 5.0
QUEUE_TIMEOUT_S_MAX = 40.0
"""The timeout doubles each time it expires. A slow broker would otherwise store every attempt, and acknowledge none."""
USERS_RETRY_S = 5.0


class Outcome(NamedTuple):
    """The result of an attempt. Only an HTTP endpoint has retryable failures."""

    delivery: Delivery
    failure: DeliveryFailed | None
    is_notification: bool = True


class HttpRequest(NamedTuple):
    """A rendered message for an HTTP endpoint."""

    delivery: Delivery
    is_notification: bool
    message_id: str
    headers: Sequence[tuple[str, str]]
    body: bytes

    @property
    def size(self) -> int:
        return MESSAGE_BYTES + len(self.body)


class _RenderedMessage(NamedTuple):
    """A message with the body that its endpoint receives, and its charge to the memory budget."""

    delivery: Delivery
    message: Message
    body: str
    size: int


_RenderedT = TypeVar("_RenderedT", _RenderedMessage, HttpRequest)


def _detached(error: DeliveryFailed) -> DeliveryFailed:
    """Returns a copy of an error without its traceback and cause, which hold the request."""
    return DeliveryFailed(
        str(error),
        retryable=error.retryable,
        is_target_missing=error.is_target_missing,
        is_target_full=error.is_target_full,
    )


class MessageSender:
    """Makes the attempts of one term. Each method omits the deliveries that a former leader has just recorded."""

    def __init__(
        self,
        store: TopicStore,
        sender: TargetSender,
        retries: Retries,
        public_url: str,
        repeat_delivery: RepeatDelivery,
    ) -> None:
        self._store = store
        self._sender = sender
        self._retries = retries
        self.state = store.shard.state
        """The state from which the dispatcher selects the deliveries."""
        self._public_url = public_url
        self._repeat_delivery = repeat_delivery
        self._budget = ResponseBudget(REQUESTS_BYTES_MAX)
        self._render_lock = asyncio.Lock()
        """Serializes rendering, which limits the work per loop iteration and the batches that are not yet charged."""
        self._yielder = CooperativeYielder()
        self._inbox_slots = asyncio.Semaphore(INBOX_WRITES_MAX)

    def current(self, subscription: Subscription) -> Subscription:
        """Returns the stored version of a subscription, which may have changed while a delivery waited."""
        return self.state.subscriptions.get(subscription.id, subscription)

    async def send_batch(self, subscription: Subscription, due: list[Delivery], bytes_max: int) -> list[Outcome]:
        """Waits until a queue or the inbox has accepted or permanently rejected the first of the deliveries."""
        if subscription.protocol != "sqs":
            outcomes = []
            for delivery in due:
                outcome = await self._retries.persist(partial(self._store_mail, subscription, delivery))
                if outcome is not None:
                    outcomes.append(outcome)
            return outcomes
        send = partial(self.send_to_queue, subscription, subscription.queue)
        sent, failure = await send(due, bytes_max)
        if failure is None and not subscription.topic.endswith(".fifo"):
            for delivery in sent:
                send_again = partial(send, [delivery], bytes_max=0)
                await self._repeat_delivery(plain_name(subscription.topic), send_again)
        return [Outcome(delivery, failure) for delivery in sent]

    async def send_to_queue(
        self, subscription: Subscription, queue: str, due: list[Delivery], bytes_max: int, is_dead_letter: bool = False
    ) -> tuple[list[Delivery], DeliveryFailed | None]:
        """Sends a prefix of `due` until the queue accepts or permanently rejects it. Returns it, and the rejection."""
        rendering = await self._rendering(subscription)
        loop = asyncio.get_running_loop()
        timeout_s = QUEUE_TIMEOUT_S
        failures = 0
        while True:
            if denial := await self._denial(subscription, is_dead_letter=is_dead_letter):
                return due, denial
            if self._is_replaced(subscription, queue, is_dead_letter=is_dead_letter):
                reason = "the dead-letter queue was replaced"
                return due, DeliveryFailed(reason, retryable=False, is_target_missing=True)
            deadline_s = loop.time() + timeout_s
            due, error = await self._request(rendering, queue, due, bytes_max, timeout_s, is_dead_letter=is_dead_letter)
            if error is None:
                return due, None
            if loop.time() >= deadline_s:
                timeout_s = min(2 * timeout_s, QUEUE_TIMEOUT_S_MAX)
            # The broker rejects a whole batch if one message is invalid, or if the queue has no room for all.
            has_invalid_message = not error.retryable and not error.is_target_missing
            if len(due) > 1 and (has_invalid_message or error.is_target_full):
                due = due[: len(due) // 2]
                continue
            if not error.retryable:
                return due, error
            # The redrive policy of a deleted subscription cannot be changed, so it would block its successor.
            if is_dead_letter and error.is_target_full and self._has_successor(subscription):
                return due, error
            if is_reported(failures):
                report = RecordAttempts(subscription.id, [], str(error))
                await self._retries.persist(partial(self._store.shard.propose, report))
            await self._retries.back_off(failures)
            failures += 1
            due = due[:1]  # Otherwise each retry would render and sign the whole batch.

    async def _request(
        self,
        rendering: Rendering,
        queue: str,
        due: list[Delivery],
        bytes_max: int,
        timeout_s: float,
        *,
        is_dead_letter: bool,
    ) -> tuple[list[Delivery], DeliveryFailed | None]:
        """Sends one request to the brokers. Returns its deliveries, and its failure."""

        async def render() -> list[_RenderedMessage]:
            await self._yielder.record_work(REQUEST_COST_US)
            return await self._render(rendering, due, bytes_max)

        items = await self._render_within_budget(render, QUEUE_REQUEST_BYTES)
        sent = [item.delivery for item in items]
        subscription = rendering.subscription
        is_replaced = self._is_replaced(subscription, queue, is_dead_letter=is_dead_letter)
        if is_replaced or self._denial_reason(subscription, is_dead_letter=is_dead_letter):
            return sent, DeliveryFailed("the queue or its grant changed before the request", retryable=True)
        messages = [rendering.sqs_message(item.message, item.body) for item in items]
        size = QUEUE_REQUEST_BYTES + sum(item.size for item in items)
        self._budget.charge(size)
        try:
            await self._sender.send_to_sqs(queue, messages, timeout_s)
        except DeliveryFailed as error:
            return sent, _detached(error)
        finally:
            self._budget.release(size)
        return sent, None

    async def _render_within_budget(
        self, render: Callable[[], Awaitable[list[_RenderedT]]], overhead_bytes: int = 0
    ) -> list[_RenderedT]:
        """Returns a result of `render` once the budget has room for it. The caller charges what it sends.

        A batch that does not fit is discarded, and is rendered again after the wait. A change of its subscription can
        enlarge it meanwhile, in which case it waits again.
        """
        reserved = 0
        while True:
            async with self._budget.reserve(reserved), self._render_lock:
                batch = await render()
            size = overhead_bytes + sum(item.size for item in batch)
            if not batch or size <= reserved or self._budget.has_capacity(size):
                return batch
            first_bytes = overhead_bytes + batch[0].size
            if first_bytes <= SMALL_RESPONSE_BYTES:  # A small request does not wait for the budget.
                return batch[:1]
            reserved = size
            del batch

    async def _store_mail(self, subscription: Subscription, delivery: Delivery) -> Outcome | None:
        """Adds a message to the inbox. Returns None if the message is no longer stored."""
        rendering = await self._rendering(subscription)
        while True:
            denial = await self._denial(subscription)  # It can wait for kv, so it holds no slot.
            async with self._inbox_slots:
                items = await self._render(rendering, [delivery], bytes_left=0)
                if not items:
                    return None
                _, message, body, _ = items.pop()
                is_notification = message.type == "Notification"
                if denial:
                    return Outcome(delivery, denial, is_notification)
                if not self._denial_reason(subscription):
                    kind = "Message" if is_notification else "- Subscription Confirmation"
                    subject = message.subject or f"AWS Notification {kind}"
                    mail_id = f"{message.id}.{subscription.id}"
                    await self._store.store_mail(mail_id, subscription.endpoint, subject, body)
                    return Outcome(delivery, None, is_notification)
                del message, body  # The grant was revoked meanwhile. The next check can wait, so free the message.

    async def prepare_requests(
        self, subscription: Subscription, due: list[Delivery], bytes_max: int
    ) -> list[HttpRequest]:
        """Renders the first deliveries for `post`, once there is memory for them."""

        async def render() -> list[HttpRequest]:
            rendering = await self._rendering(self.current(subscription))
            content_type = self.state.delivery_policy(rendering.subscription).content_type
            requests = []
            for delivery, message, body, _ in await self._render(rendering, due, bytes_max):
                is_notification = message.type == "Notification"
                headers = rendering.http_headers(message, content_type)
                requests.append(HttpRequest(delivery, is_notification, message.id, headers, body.encode()))
            return requests

        await self._rendering(subscription)  # It can wait for the signing key, which must not happen under the lock.
        return await self._render_within_budget(render)

    async def post(self, subscription: Subscription, request: HttpRequest, abandonment: str) -> Outcome:
        """Sends a request to an HTTP endpoint. If `abandonment` is not empty, the request fails with that reason."""
        url, credentials = split_credentials(subscription.endpoint)
        headers = []
        if credentials:
            headers.append(("Authorization", f"Basic {b64encode(credentials.encode()).decode()}"))
        target = HttpTarget(url, headers=tuple(headers))

        async def admit() -> None:
            if denial := await self._denial(subscription):
                raise denial

        async def send() -> DeliveryFailed | None:
            try:
                await self._sender.send(
                    target, request.message_id, request.body, HTTP_TIMEOUT_S, request.headers, admit=admit
                )
            except DeliveryFailed as error:
                return _detached(error)
            return None

        if abandonment:
            return Outcome(request.delivery, DeliveryFailed(abandonment, retryable=False), request.is_notification)
        self._budget.charge(request.size)
        try:
            failure = await send()
            if failure is None:
                await self._repeat_delivery(plain_name(subscription.topic), send)
        finally:
            self._budget.release(request.size)
        return Outcome(request.delivery, failure, request.is_notification)

    async def _rendering(self, subscription: Subscription) -> Rendering:
        is_plain_text = subscription.is_raw or subscription.protocol in ("email", "sms")
        has_document = subscription.is_http or not is_plain_text
        is_signed = has_document and not subscription.topic.endswith(".fifo")
        signer = await self._retries.persist(self._store.signer) if is_signed else None
        base_url = self._public_url or subscription.base_url
        return Rendering(subscription, base_url, signer, links_have_token=self._store.access is not None)

    async def _render(self, rendering: Rendering, due: list[Delivery], bytes_left: int) -> list[_RenderedMessage]:
        """Returns the messages of the first deliveries that fit into `bytes_left`, and at least one."""
        items: list[_RenderedMessage] = []
        for delivery in due:
            if (message := self.state.message(delivery.sequence)) is None:
                continue
            body = rendering.body(message, delivery.sequence)
            size = len(body.encode()) + message_size(message) + ATTRIBUTE_BYTES * len(message.attributes)
            cost_us = MESSAGE_COST_US + size // RENDERED_BYTES_PER_US
            if rendering.signer:
                cost_us += SIGNATURE_COST_US
            await self._yielder.record_work(cost_us)
            bytes_left -= size
            if items and bytes_left < 0:
                break
            items.append(_RenderedMessage(delivery, message, body, MESSAGE_BYTES + size))
        return items

    def _is_replaced(self, subscription: Subscription, queue: str, *, is_dead_letter: bool) -> bool:
        return is_dead_letter and queue != self.current(subscription).dead_letter_queue

    def _has_successor(self, subscription: Subscription) -> bool:
        others = self.state.by_topic.get(subscription.topic, {}).values()
        return any(subscription.id in other.predecessors for other in others)

    def _denial_reason(self, subscription: Subscription, *, is_dead_letter: bool = False) -> str:
        """Returns why the local copy of the users forbids a delivery, or an empty string if it allows it."""
        access = self._store.access
        if access is None:
            return ""
        checked = self.current(subscription)
        reason = delivery_denial(access, checked, is_dead_letter=is_dead_letter)
        if not reason or checked.state != "deleted":
            return reason
        # The grants of a successor also cover the backlog of a deleted subscription.
        for other in self.state.subscriptions.values():
            if checked.id not in other.predecessors:
                continue
            if is_dead_letter and other.dead_letter_queue != checked.dead_letter_queue:
                continue
            if not delivery_denial(access, other, is_dead_letter=is_dead_letter):
                return ""
        return reason

    async def _denial(self, subscription: Subscription, *, is_dead_letter: bool = False) -> DeliveryFailed | None:
        """Returns a denial only if the users are current, because an outdated copy may lack a new user or grant."""
        access = self._store.access
        if access is None:
            return None
        while reason := self._denial_reason(subscription, is_dead_letter=is_dead_letter):
            checked = self.current(subscription)
            directory = access.directory
            if not await self._store.are_users_current():
                await self._retries.wait(USERS_RETRY_S)
                continue
            is_unchanged = access.directory is directory and self.current(subscription) is checked
            if is_unchanged:  # The denial is final, so it is evaluated again for the audit log.
                delivery_denial(access, checked, is_dead_letter=is_dead_letter, audits=True)
                return DeliveryFailed(reason, retryable=False)
        return None
