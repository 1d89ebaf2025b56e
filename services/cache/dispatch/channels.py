"""Pub/sub subscriptions, and the delivery of published messages and keyspace notifications."""

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Protocol

from services.cache.algorithms.patterns import PatternIndex
from services.cache.dispatch.modes import SessionModes
from services.cache.keyspace.database import Database, KeyspaceListener
from services.cache.protocol.reply import PushMessage
from services.cache.settings import EVENT_KINDS


class Subscriber(Protocol):
    """A client that can receive Pub/Sub messages."""

    push: Callable[[PushMessage], None]
    modes: SessionModes

    @property
    def is_in_cluster_mode(self) -> bool: ...

    def is_key_hidden(self, key: bytes) -> bool: ...


class Subscriptions:
    """The Pub/Sub subscriptions of one kind: to channels, to patterns or to shard channels."""

    def __init__(self, word: bytes = b"") -> None:
        self.prefix = word
        """The prefix of this kind's command and message names: `p` (patterns), `s` (shard channels) or empty."""
        self.subscribers: dict[bytes, dict[Subscriber, None]] = {}
        self.names: defaultdict[Subscriber, dict[bytes, None]] = defaultdict(dict)

    def add(self, session: Subscriber, name: bytes) -> None:
        self.subscribers.setdefault(name, {})[session] = None
        self.names[session][name] = None

    def remove(self, session: Subscriber, name: bytes) -> None:
        names = self.names.get(session, {})
        if name in names:
            del names[name], self.subscribers[name][session]
            if not self.subscribers[name]:
                del self.subscribers[name]
            if not names:
                del self.names[session]

    def count(self, session: Subscriber) -> int:
        return len(self.names.get(session, ()))


class PatternSubscriptions(Subscriptions):
    """The subscriptions of PSUBSCRIBE, with an index of their patterns."""

    def __init__(self) -> None:
        super().__init__(b"p")
        self.index = PatternIndex()

    def add(self, session: Subscriber, name: bytes) -> None:
        if name not in self.subscribers:
            self.index.add(name)
        super().add(session, name)

    def remove(self, session: Subscriber, name: bytes) -> None:
        was_subscribed = name in self.subscribers
        super().remove(session, name)
        if was_subscribed and name not in self.subscribers:
            self.index.remove(name)


class Channels:
    """All pub/sub subscriptions of a node."""

    def __init__(self) -> None:
        self.plain = Subscriptions()
        self.patterns = PatternSubscriptions()
        self.sharded = Subscriptions(b"s")
        self.is_applying_replicated_writes = False
        """Whether this node is applying another node's writes, for which that node notifies cluster clients."""

    def subscription_count(self, session: Subscriber) -> int:
        """Returns the number of a client's subscriptions, excluding shard channels."""
        return self.plain.count(session) + self.patterns.count(session)

    def unsubscribe_all(self, session: Subscriber) -> None:
        for subscriptions in (self.plain, self.patterns, self.sharded):
            for name in tuple(subscriptions.names.get(session, ())):
                subscriptions.remove(session, name)
        session.modes.is_subscriber = False

    def publish(self, channel: bytes, message: bytes, *, event_key: bytes | None = None) -> int:
        """Sends a message to the subscribers of a channel, and returns the number of deliveries.

        `event_key` is the key that a keyspace notification is about.
        """
        count = self._push(self.plain.subscribers.get(channel), PushMessage((b"message", channel, message)), event_key)
        if self.patterns.subscribers:
            for pattern in self.patterns.index.matching(channel):
                subscribers = self.patterns.subscribers[pattern]
                count += self._push(subscribers, PushMessage((b"pmessage", pattern, channel, message)), event_key)
        return count

    def drop_shard_channels(self, names: Iterable[bytes]) -> None:
        """Unsubscribes all clients from shard channels that have moved to another node."""
        for name in names:
            for session in tuple(self.sharded.subscribers.get(name, ())):
                self.sharded.remove(session, name)
                session.push(PushMessage((b"sunsubscribe", name, self.sharded.count(session))))

    def publish_sharded(self, channel: bytes, message: bytes) -> int:
        """Sends a message to the subscribers of a shard channel, and returns their number."""
        return self._push(self.sharded.subscribers.get(channel), PushMessage((b"smessage", channel, message)))

    def keyspace_event_listener(self, flags: str) -> KeyspaceListener | None:
        """Returns a function that publishes the events selected by notify-keyspace-events, or None if none are."""
        by_key = "K" in flags
        by_event = "E" in flags
        kinds = flags.replace("A", EVENT_KINDS)
        selects_events = bool(set(kinds) - {"K", "E"})
        if not (by_key or by_event) or not selects_events:
            return None

        def notify(database: Database, key: bytes, kind: str, event: str) -> None:
            if kind in kinds:
                if by_key:
                    self.publish(b"__keyspace@%d__:%b" % (database.number, key), event.encode(), event_key=key)
                if by_event:
                    self.publish(b"__keyevent@%d__:%b" % (database.number, event.encode()), key, event_key=key)

        return notify

    def _push(
        self, subscribers: dict[Subscriber, None] | None, message: PushMessage, event_key: bytes | None = None
    ) -> int:
        if not subscribers:
            return 0
        for session in subscribers:
            if event_key is not None:
                is_notified_by_writer = self.is_applying_replicated_writes and session.is_in_cluster_mode
                if is_notified_by_writer or session.is_key_hidden(event_key):
                    continue
            session.push(message)
        return len(subscribers)
