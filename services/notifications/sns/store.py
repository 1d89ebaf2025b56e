"""The operations that the SNS API, the gRPC API and the dispatcher share. Any member serves them.

The methods raise ValueError with the text of an `InvalidParameter` error, CommandRefused, and ReplicaError.
"""

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from itertools import chain
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from cluster.aws.regions import Regions, describe_other_regions
from cluster.delivery.waiting import wait_for_deliveries
from cluster.replica import CommandRefused, Overloaded, ReplicaError
from cluster.replica.state import StateReplica
from runtime import Randomness
from runtime.pacing import CooperativeYielder
from runtime.tasks import run_exclusively
from services.notifications.sns.attributes import attributes_size
from services.notifications.sns.commands import Publication, Publish, Receipt, SetSigningKey
from services.notifications.sns.filter_documents import Document, attribute_document, body_document
from services.notifications.sns.filter_policy import FilterPolicy
from services.notifications.sns.records import MESSAGE_BYTES_MAX, Message, Subscription, Topic, new_id
from services.notifications.sns.state import SIGNING_KEY, SnsState
from structures.memoize import memoize

if TYPE_CHECKING:
    from cluster.users.access import AccessControl
    from services.notifications.sns.signing import Signer

INLINE_FILTER_BYTES_MAX = 32 << 10
"""The estimated work above which a thread compiles and evaluates the filter policies, in bytes that they read."""
TURN_BYTES_MAX = 4 << 20
"""The work in one turn. After a turn, a request releases its thread, and ends if it has been cancelled."""
LONG_MATCHES_MAX = 8
"""The number of slots for requests that need several turns. A request keeps its parsed messages only in a slot."""
TURNS_PER_SLOT = 16
"""The number of turns after which a request frees its parsed messages, releases its slot and queues again."""
_POLICY_OVERHEAD_BYTES = 256
FILTER_THREADS_MAX = 3
"""The threads that evaluate filter policies. The pool has at least nine, and password checks need one."""
_is_subject = re.compile(r"[^\x00-\x1f\x7f]{0,100}").fullmatch
_is_identifier = re.compile(r"[!-~]{0,128}").fullmatch
_COMPILED_BYTES_PER_CHARACTER = 24


@memoize(1024, 320 << 20, lambda text, _: _COMPILED_BYTES_PER_CHARACTER * len(text))
def _compile_filter(text: str, scope: str) -> FilterPolicy:
    return FilterPolicy(text, scope)


class MessagesTooLong(ValueError):
    """A message, or all messages of a batch together, exceed the maximum size of their topic."""


def invalid(reason: str) -> ValueError:
    """Returns the error for an invalid parameter."""
    return ValueError(f"Invalid parameter: {reason}")


def message_size(message: Message) -> int:
    """Returns the number of bytes that count toward a topic's maximum message size."""
    text_bytes = sum(len(text.encode()) for text in (message.text, *message.texts.values()))
    return text_bytes + attributes_size(message.attributes)


@dataclass
class TopicStore:
    """The local replica, and the other parts of the process that SNS uses."""

    shard: StateReplica[SnsState]
    wall_s: Callable[[], float]
    random: Randomness
    reject_reason: Callable[[], str]
    """Returns a message while the disks are too full for new data."""
    store_mail: Callable[[str, str, str, str], Awaitable[None]]
    """Adds a text to the inbox, given its ID, recipient, subject and text."""
    access: "AccessControl | None"
    are_users_current: Callable[[], Awaitable[bool]]
    """Returns whether the users in `access` are confirmed to be current."""
    scheme: str = "http://"
    immediate_delivery: bool = False
    """Whether `publish` waits for the deliveries to queues and to the inbox."""
    regions: Regions = field(default_factory=Regions)
    _signer: "Signer | None" = None
    _signer_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    _filter_threads: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(FILTER_THREADS_MAX))
    _long_matches: asyncio.Semaphore = field(default_factory=lambda: asyncio.Semaphore(LONG_MATCHES_MAX))
    _listings: CooperativeYielder = field(default_factory=lambda: CooperativeYielder(asyncio.Lock()))

    def now_ms(self) -> int:
        return int(self.wall_s() * 1000)

    def require_free_space(self) -> None:
        if reason := self.reject_reason():
            raise Overloaded(reason)

    def new_message(self, text: str, **fields: Any) -> Message:
        """Returns a message with a new ID, after the checks that do not depend on its topic."""
        message = Message(new_id(self.random), self.now_ms(), text, **fields)
        if not text:
            raise invalid("Empty message")
        if not _is_subject(message.subject):
            raise invalid("Subject")
        if message_size(message) > MESSAGE_BYTES_MAX:
            raise invalid("Message too long")
        for name, value in (("MessageGroupId", message.group), ("MessageDeduplicationId", message.deduplication_id)):
            if not _is_identifier(value):
                raise invalid(f"{name} Reason: it has at most 128 letters, digits and punctuation characters")
        return message

    async def read_for_listing(self) -> SnsState:
        """Returns the current state. Concurrent callers resume in separate iterations of the event loop."""
        state = await self.shard.read()
        await self._listings.wait_for_turn()
        return state

    def locate(self, state: SnsState, reference: str) -> str:
        """Returns the stored name of a topic, which may not exist."""
        return self.regions.find(reference, state.region_of)

    def require_topic(self, state: SnsState, reference: str) -> Topic:
        """Returns a topic. Raises CommandRefused if it does not exist."""
        try:
            return state.require_topic(self.locate(state, reference))
        except CommandRefused as error:
            elsewhere = describe_other_regions(reference, state.region_of, state.topics)
            raise CommandRefused(error.code, error.message + elsewhere) from None

    async def publish(self, reference: str, messages: Sequence[Message]) -> list[Receipt]:
        """Stores all messages or none, each for the confirmed subscriptions that it matches."""
        state = await self.shard.read()
        topic = self.require_topic(state, reference)
        name = topic.name
        subscriptions = [
            subscription for subscription in state.by_topic[name].values() if subscription.state == "confirmed"
        ]
        size = sum(map(message_size, messages))
        if size > topic.message_bytes_max:
            raise MessagesTooLong("Invalid parameter: Message too long")
        publications = [_prepare(topic, message) for message in messages]
        await self._add_subscriptions(publications, subscriptions, size)
        self.require_free_space()
        receipts = await self.shard.propose(Publish(name, topic.id, publications))
        if self.immediate_delivery:
            # An HTTP endpoint may be served by the publisher, which cannot respond while it waits.
            matched = chain.from_iterable(publication.subscription_ids for publication in publications)
            awaited = {subscription.id for subscription in subscriptions if not subscription.is_http}
            awaited.intersection_update(matched)
            with suppress(ReplicaError):  # The messages are stored, so the request has succeeded.
                await wait_for_deliveries(partial(self._oldest_pending_times_ms, awaited), self.now_ms())
        return receipts

    async def _add_subscriptions(
        self, publications: list[Publication], subscriptions: list[Subscription], size: int
    ) -> None:
        """Runs `_match` on the event loop if it is quick, and otherwise in threads."""
        turns = _match(publications, subscriptions, size)
        take_turn = partial(next, turns, False)  # Returns whether work remains.
        work = 0
        for subscription in subscriptions:
            if text := subscription.attributes.get("FilterPolicy"):
                work += _filter_work(text, size, len(publications))
        if work <= INLINE_FILTER_BYTES_MAX:
            has_more = take_turn()
        else:
            has_more = await run_exclusively(self._filter_threads, take_turn)
        while has_more:
            async with self._long_matches:
                for _ in range(TURNS_PER_SLOT):
                    has_more = await run_exclusively(self._filter_threads, take_turn)
                    if not has_more:
                        break

    async def _oldest_pending_times_ms(self, subscription_ids: set[str]) -> list[int]:
        state = await self.shard.read()
        oldest = (next(state.first_attempts(name), None) for name in subscription_ids if name in state.backlogs)
        sequences = {delivery.sequence for delivery in oldest if delivery is not None}
        return [message.time_ms for message in map(state.message, sequences) if message is not None]

    async def signer(self) -> "Signer":
        """Returns the cluster's signer. The first call in a cluster creates the key."""
        from services.notifications.sns.signing import Signer, generate_key

        async with self._signer_lock:
            while self._signer is None:
                state = await self.shard.read()
                key = state.load(SIGNING_KEY, bytes)
                if key is None:
                    key = await asyncio.get_running_loop().run_in_executor(None, generate_key)
                    await self.shard.propose(SetSigningKey(key))
                else:
                    self._signer = Signer(key)
        return self._signer

    def forget_signatures(self) -> None:
        """Frees the signatures that the subscriptions of a message share."""
        if self._signer is not None:
            self._signer.forget_signatures()


def _prepare(topic: Topic, message: Message) -> Publication:
    """Returns a publication that has no subscriptions yet."""
    message = _complete(topic, message)
    key = ""
    if message.deduplication_id:
        is_per_group = topic.attributes.get("FifoThroughputScope") == "MessageGroup"
        scope = message.group if is_per_group else ""
        key = f"{scope} {message.deduplication_id}"
    return Publication(message, [], key)


def _complete(topic: Topic, message: Message) -> Message:
    """Validates a message against its topic, and adds the fields that the topic determines."""
    deduplication_id = message.deduplication_id
    if topic.is_fifo and not message.group:
        raise invalid("The MessageGroupId parameter is required for FIFO topics")
    if topic.is_fifo and not deduplication_id:
        if topic.attributes.get("ContentBasedDeduplication") != "true":
            raise invalid(
                "The topic should either have ContentBasedDeduplication enabled or MessageDeduplicationId provided "
                "explicitly"
            )
        texts = chain([message.text], *sorted(message.texts.items()))
        content = b"\xff".join(map(str.encode, texts))  # UTF-8 does not use this byte.
        deduplication_id = sha256(content).hexdigest()
    if deduplication_id and not topic.is_fifo:
        raise invalid(
            "MessageDeduplicationId Reason: The request includes MessageDeduplicationId parameter that is not valid "
            "for this topic type"
        )
    version = topic.attributes.get("SignatureVersion", "1")
    return replace(message, deduplication_id=deduplication_id, signature_version=version)


def _filter_work(policy: str, size: int, message_count: int) -> int:
    """Returns about how many bytes a policy reads at most to match messages that have `size` bytes in total."""
    conditions = policy.count(":")  # Each key and each operator can read all values of a message.
    return size * conditions + message_count * (_POLICY_OVERHEAD_BYTES + 2 * len(policy))


def _match(publications: list[Publication], subscriptions: list[Subscription], size: int) -> Iterator[bool]:
    """Adds the subscriptions whose filter policies accept each message. Yields True after each turn's work."""
    documents: dict[str | int, Document | None] = {}
    """The parsed bodies by their text, and the parsed attributes by the position of their message."""
    work = 0
    turns = 0
    for subscription in subscriptions:
        text = subscription.attributes.get("FilterPolicy")
        if not text:
            for publication in publications:
                publication.subscription_ids.append(subscription.id)
            continue
        if work > TURN_BYTES_MAX:
            if turns % TURNS_PER_SLOT == 0:  # The request is about to wait for a slot.
                documents.clear()
            work = 0
            turns += 1
            yield True
        policy = _compile_filter(text, subscription.attributes.get("FilterPolicyScope", "MessageAttributes"))
        work += _filter_work(text, size, len(publications))
        for position, publication in enumerate(publications):
            message = publication.message
            if policy.scope == "MessageBody":
                body = message.texts.get(subscription.protocol, message.text)
                if body not in documents:
                    documents[body] = body_document(body)
                document = documents[body]
            else:
                if position not in documents:
                    documents[position] = attribute_document(message.attributes)
                document = documents[position]
            if policy.matches(document):
                publication.subscription_ids.append(subscription.id)
