"""Pub/sub commands. A message goes to the current subscribers and is not stored."""

from collections.abc import Callable, Collection, Mapping

from services.cache.algorithms.glob import matcher
from services.cache.commands.table import Argv, command
from services.cache.dispatch.channels import Subscriptions
from services.cache.dispatch.session import Session
from services.cache.protocol.reply import MultiReply, PushMessage, Reply

_FLAGS = "pubsub noscript loading stale"


def _subscriptions_for(session: Session, argv: Argv) -> tuple[Subscriptions, Callable[[Session], int]]:
    """Returns the subscription table that a command changes, and a function that counts a client's entries."""
    channels = session.node.channels
    match argv[0].upper().removesuffix(b"SUBSCRIBE").removesuffix(b"UN"):
        case b"S":
            return channels.sharded, channels.sharded.count
        case b"P":
            return channels.patterns, channels.subscription_count
    return channels.plain, channels.subscription_count


@command("SUBSCRIBE", -2, _FLAGS, "pubsub")
@command("PSUBSCRIBE", -2, _FLAGS, "pubsub")
@command("SSUBSCRIBE", -2, _FLAGS, "pubsub", keys=(1, -1, 1))
def subscribe(session: Session, argv: Argv) -> Reply:
    """Subscribes to channels, patterns or shard channels."""
    kind, count = _subscriptions_for(session, argv)
    session.modes.is_subscriber = True
    replies = MultiReply()
    for name in argv[1:]:
        kind.add(session, name)
        replies.append(PushMessage((kind.prefix + b"subscribe", name, count(session))))
    return replies


@command("UNSUBSCRIBE", -1, _FLAGS, "pubsub")
@command("PUNSUBSCRIBE", -1, _FLAGS, "pubsub")
@command("SUNSUBSCRIBE", -1, _FLAGS, "pubsub", keys=(1, -1, 1))
def unsubscribe(session: Session, argv: Argv) -> Reply:
    """Ends the named subscriptions or, with no names, all of the command's kind (channel, pattern or shard)."""
    kind, count = _subscriptions_for(session, argv)
    replies = MultiReply()
    for name in argv[1:] or tuple(kind.names.get(session, ())) or (None,):
        if name is not None:
            kind.remove(session, name)
        replies.append(PushMessage((kind.prefix + b"unsubscribe", name, count(session))))
    channels = session.node.channels
    session.modes.is_subscriber = channels.subscription_count(session) + channels.sharded.count(session) > 0
    return replies


@command("PUBLISH", 3, "pubsub loading stale fast", "pubsub")
def publish(session: Session, argv: Argv) -> Reply:
    """Sends a message to a channel, and returns the number of receivers on this node."""
    forwarder = session.node.forwarder
    if forwarder is not None and forwarder.has_remote_subscribers:
        session.replicate_command(*argv)
    return session.node.channels.publish(argv[1], argv[2])


@command("SPUBLISH", 3, "pubsub loading stale fast", "pubsub", keys=(1, 1, 1))
def publish_to_shard(session: Session, argv: Argv) -> Reply:
    """Sends a message to a shard channel, and returns the number of receivers."""
    return session.node.channels.publish_sharded(argv[1], argv[2])


def _subscribers_by_channel(session: Session, argv: Argv) -> Mapping[bytes, Collection[object]]:
    channels = session.node.channels
    return (channels.sharded if argv[1].upper().startswith(b"SHARD") else channels.plain).subscribers


@command("PUBSUB CHANNELS", -2, "pubsub loading stale", "pubsub")
@command("PUBSUB SHARDCHANNELS", -2, "pubsub loading stale", "pubsub")
def list_channels(session: Session, argv: Argv) -> Reply:
    """Returns the channels or shard channels that have subscribers, optionally filtered by a pattern."""
    return list(filter(matcher(argv[2] if len(argv) > 2 else b"*"), _subscribers_by_channel(session, argv)))


@command("PUBSUB NUMSUB", -2, "pubsub loading stale", "pubsub")
@command("PUBSUB SHARDNUMSUB", -2, "pubsub loading stale", "pubsub")
def count_subscribers(session: Session, argv: Argv) -> Reply:
    """Returns the number of subscribers of each given channel or shard channel."""
    subscribers = _subscribers_by_channel(session, argv)
    return [each for name in argv[2:] for each in (name, len(subscribers.get(name, ())))]


@command("PUBSUB NUMPAT", 2, "pubsub loading stale", "pubsub")
def count_patterns(session: Session, _: Argv) -> Reply:
    """Returns the number of Pub/Sub patterns that have subscribers."""
    return len(session.node.channels.patterns.subscribers)
