"""Renders pending messages, and sends them to a queue, an HTTP endpoint or the inbox with the subscriber's grants.

A message for a queue or the inbox is in memory only during a request, and is rendered again for a retry. A subscription
that waits therefore takes no memory from the others.
"""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import NamedTuple, TypeAlias
from weakref import WeakValueDictionary

from cluster.delivery import DeliveryFailed, HttpTarget, TargetSender
from net.http.url import split_credentials
from net.rpc.response_budget import SMALL_RESPONSE_BYTES, ResponseBudget
from runtime.pacing import CooperativeYielder
from services.notifications.sns.commands import RecordAttempts
from services.notifications.sns.grants import delivery_denial
from services.notifications.sns.records import Delivery, Message, Subscription, arn_resource
from services.notifications.sns.rendering import Rendering
from services.notifications.sns.retrying import Retries, is_reported
from services.notifications.sns.store import TopicStore, message_size

RepeatDelivery: TypeAlias = Callable[[str, Callable[[], Awaitable[object]]], Awaitable[None]]
"""Gets the topic of each delivered message, and a function that delivers it again. Fault rules may call that."""

QUEUE_BYTES_MAX = 32 << 20
"""The total size of the requests to the brokers. More would time out, be stored, and be repeated."""
RETRY_BYTES_MAX = 8 << 20
"""Retries have a separate limit, so that queues that time out do not keep delaying the others."""
QUEUE_REQUEST_BYTES = 128 << 10
"""What a request to the brokers counts besides its messages, which also limits the number of requests."""
HTTP_BYTES_MAX = 512 << 20
"""The total size of the requests to HTTP endpoints, beyond which one that is not small waits for others to finish."""
MESSAGE_BYTES = 2000
ATTRIBUTE_BYTES = 500
"""What a message and each of its attributes count besides their text."""
REQUEST_COST_US = 300
INBOX_WRITES_MAX = 8
HTTP_TIMEOUT_S = 15.0
QUEUE_TIMEOUT_S = 5.0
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


class _Item(NamedTuple):
    delivery: Delivery
    message: Message
    body: str
    size: int


class _Lane:
    """A budget for requests, and a lock for rendering them, which limits the work in one iteration of the event loop.

    Topics take the lock in turn, so that a large fan-out does not delay the other topics.
    """

    def __init__(self, bytes_max: int) -> None:
        self.budget = ResponseBudget(bytes_max)
        self._lock = asyncio.Lock()
        self._topic_locks = WeakValueDictionary[str, asyncio.Lock]()

    @asynccontextmanager
    async def turn(self, topic: str) -> AsyncIterator[None]:
        async with self._topic_locks.setdefault(topic, asyncio.Lock()), self._lock:
            yield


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
        self._queue_lane = _Lane(QUEUE_BYTES_MAX)
        self._retry_lane = _Lane(RETRY_BYTES_MAX)
        self._http_lane = _Lane(HTTP_BYTES_MAX)
        self._yielder = CooperativeYielder()
        self._inbox_slots = asyncio.Semaphore(INBOX_WRITES_MAX)

    def current(self, subscription: Subscription) -> Subscription:
        """Returns the stored version of a subscription, which may have changed while a delivery waited."""
        return self.state.subscriptions.get(subscription.id, subscription)

    async def send_batch(self, subscription: Subscription, due: list[Delivery], bytes_max: int) -> list[Outcome]:
        """Waits until a queue or the inbox has accepted or permanently rejected the first of the deliveries."""
        if subscription.protocol != "sqs":
            outcomes = [await self._retries.persist(partial(self._store_mail, subscription, each)) for each in due]
            return [*filter(None, outcomes)]
        send = partial(self.send_to_queue, subscription, arn_resource(subscription.endpoint))
        sent, failure = await send(due, bytes_max)
        if failure is None and not subscription.topic.endswith(".fifo"):
            for each in sent:
                await self._repeat_delivery(subscription.topic, partial(send, [each], 0))
        return [Outcome(each, failure) for each in sent]

    async def send_to_queue(
        self, subscription: Subscription, queue: str, due: list[Delivery], bytes_max: int, is_dead_letter: bool = False
    ) -> tuple[list[Delivery], DeliveryFailed | None]:
        """Returns the first deliveries once the queue has accepted them, or with the reason why it never will."""
        rendering = await self._rendering(subscription)
        failures = 0
        while True:
            if denial := await self._denial(subscription, is_dead_letter=is_dead_letter):
                return due, denial
            if self._is_replaced(subscription, queue, is_dead_letter=is_dead_letter):
                reason = "the dead-letter queue was replaced"
                return due, DeliveryFailed(reason, retryable=False, is_target_missing=True)
            lane = self._retry_lane if failures else self._queue_lane
            due, error = await self._request(lane, rendering, queue, due, bytes_max, is_dead_letter=is_dead_letter)
            if error is None:
                return due, None
            # The broker rejects a whole batch if one message is invalid, or if the queue has no room for all.
            if len(due) > 1 and (error.is_target_full or not (error.retryable or error.is_target_missing)):
                due = due[: len(due) // 2]
                continue
            # The redrive policy of a deleted subscription cannot be changed, so it would block its successor.
            if not error.retryable or (is_dead_letter and error.is_target_full and self._has_successor(subscription)):
                return due, error
            if is_reported(failures):
                report = RecordAttempts(subscription.id, [], str(error))
                await self._retries.persist(partial(self._store.shard.propose, report))
            await self._retries.back_off(failures)
            due, failures = due[:1], failures + 1  # Otherwise each retry would render and sign the whole batch.

    async def _request(
        self,
        lane: _Lane,
        rendering: Rendering,
        queue: str,
        due: list[Delivery],
        bytes_max: int,
        *,
        is_dead_letter: bool,
    ) -> tuple[list[Delivery], DeliveryFailed | None]:
        """Sends one request to the brokers. Returns its deliveries, and its failure."""
        subscription = rendering.subscription
        async with AsyncExitStack() as stack:
            async with lane.turn(subscription.topic):  # So only one rendered batch waits for the budget.
                items = await self._render(rendering, due, bytes_max)
                await self._yielder.record_work(REQUEST_COST_US)
                if lane.budget.has_capacity(size := QUEUE_REQUEST_BYTES + sum(each.size for each in items)):
                    lane.budget.charge(size)  # `reserve` would hold the turn for two iterations of the event loop.
                    stack.callback(lane.budget.release, size)
                else:
                    await stack.enter_async_context(lane.budget.reserve(size))
            sent = [each.delivery for each in items]
            is_replaced = self._is_replaced(subscription, queue, is_dead_letter=is_dead_letter)
            if is_replaced or self._denial_reason(subscription, is_dead_letter=is_dead_letter):
                return sent, DeliveryFailed("the queue or its grant changed before the request", retryable=True)
            messages = [rendering.sqs_message(each.message, each.body) for each in items]
            try:
                await self._sender.send_to_sqs(queue, messages, QUEUE_TIMEOUT_S)
            except DeliveryFailed as error:
                return sent, _detached(error)
        return sent, None

    async def _store_mail(self, subscription: Subscription, delivery: Delivery) -> Outcome | None:
        rendering = await self._rendering(subscription)
        while True:
            denial = await self._denial(subscription)  # It can wait for kv, so it holds no slot.
            async with self._inbox_slots:
                if not (items := await self._render(rendering, [delivery], 0)):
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
                del message, body

    async def prepare_requests(
        self, subscription: Subscription, due: list[Delivery], bytes_max: int
    ) -> list[HttpRequest]:
        """Renders the first deliveries for `post`, once there is memory for them."""

        async def render() -> list[HttpRequest]:
            rendering = await self._rendering(self.current(subscription))
            content_type = self.state.delivery_policy(rendering.subscription).content_type
            async with self._http_lane.turn(subscription.topic):
                return [
                    HttpRequest(
                        delivery,
                        message.type == "Notification",
                        message.id,
                        rendering.http_headers(message, content_type),
                        body.encode(),
                    )
                    for delivery, message, body, _ in await self._render(rendering, due, bytes_max)
                ]

        budget = self._http_lane.budget
        reserved = 0
        while True:  # A change of RawMessageDelivery during the wait can enlarge the requests.
            async with budget.reserve(reserved):
                requests = await render()
            if (size := sum(each.size for each in requests)) <= reserved or budget.has_capacity(size):
                return requests
            if requests[0].size <= SMALL_RESPONSE_BYTES:
                return requests[:1]
            reserved = size
            del requests

    async def post(self, subscription: Subscription, request: HttpRequest, abandonment: str) -> Outcome:
        """Sends a request to an HTTP endpoint, or fails it with `abandonment` if that is not empty."""
        url, credentials = split_credentials(subscription.endpoint)
        login = [("Authorization", f"Basic {b64encode(credentials.encode()).decode()}")] if credentials else []
        target = HttpTarget(url, headers=tuple(login))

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

        self._http_lane.budget.charge(request.size)
        try:
            failure = DeliveryFailed(abandonment, retryable=False) if abandonment else await send()
            if failure is None:
                await self._repeat_delivery(subscription.topic, send)
        finally:
            self._http_lane.budget.release(request.size)
        return Outcome(request.delivery, failure, request.is_notification)

    async def _rendering(self, subscription: Subscription) -> Rendering:
        has_document = subscription.is_http or not (subscription.is_raw or subscription.protocol in ("email", "sms"))
        is_signed = has_document and not subscription.topic.endswith(".fifo")
        signer = await self._retries.persist(self._store.signer) if is_signed else None
        base_url = self._public_url or subscription.base_url
        return Rendering(subscription, base_url, signer, links_have_token=self._store.access is not None)

    async def _render(self, rendering: Rendering, due: list[Delivery], bytes_left: int) -> list[_Item]:
        """Returns the messages of the first deliveries that fit into `bytes_left`, and at least one."""
        items: list[_Item] = []
        for delivery in due:
            if (message := self.state.message(delivery.sequence)) is None:
                continue
            body = rendering.body(message, delivery.sequence)
            size = len(body.encode()) + message_size(message) + ATTRIBUTE_BYTES * len(message.attributes)
            await self._yielder.record_work(50 + size // 200 + (500 if rendering.signer else 0))
            if (bytes_left := bytes_left - size) < 0 and items:
                break
            items.append(_Item(delivery, message, body, MESSAGE_BYTES + size))
        return items

    def _is_replaced(self, subscription: Subscription, queue: str, *, is_dead_letter: bool) -> bool:
        return is_dead_letter and queue != self.current(subscription).dead_letter_queue

    def _has_successor(self, subscription: Subscription) -> bool:
        others = self.state.by_topic.get(subscription.topic, {}).values()
        return any(subscription.id in each.predecessors for each in others)

    def _denial_reason(self, subscription: Subscription, *, is_dead_letter: bool = False) -> str:
        """Returns why the local copy of the users forbids a delivery, or an empty string if it allows it."""
        access = self._store.access
        checked = self.current(subscription)
        if access is None or not (reason := delivery_denial(access, checked, is_dead_letter=is_dead_letter)):
            return ""
        others = self.state.subscriptions.values() if checked.state == "deleted" else ()
        is_allowed_by_successor = any(
            not delivery_denial(access, each, is_dead_letter=is_dead_letter)
            for each in others
            if checked.id in each.predecessors
            and (not is_dead_letter or each.dead_letter_queue == checked.dead_letter_queue)
        )
        return "" if is_allowed_by_successor else reason

    async def _denial(self, subscription: Subscription, *, is_dead_letter: bool = False) -> DeliveryFailed | None:
        """Returns a denial only if the users are current, because an outdated copy may lack a new user or grant."""
        access = self._store.access
        while access and (reason := self._denial_reason(subscription, is_dead_letter=is_dead_letter)):
            checked = self.current(subscription)
            directory = access.directory
            if not await self._store.are_users_current():
                await self._retries.wait(USERS_RETRY_S)
            elif access.directory is directory and self.current(subscription) is checked:
                delivery_denial(access, checked, is_dead_letter=is_dead_letter, audits=True)  # The denial is final.
                return DeliveryFailed(reason, retryable=False)
        return None
