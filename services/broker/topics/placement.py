"""Replica placement: which brokers retain the complete log of a partition.

All brokers replicate and sync new records. Older segments remain only on the partition's assigned replicas:
see `segment_reconciler`. Placement is a function of the topic and the current brokers, so segments move automatically
when a broker joins or leaves.
"""

from collections.abc import Collection, Sequence
from zlib import crc32

from services.broker.catalog import Topic
from services.broker.topics.settings import TopicSettings

REPLICAS_MIN = 3
"""Minimum replicas per partition, if there are that many brokers, even if a topic requests fewer."""


def replica_set_of(topic: Topic, number: int, brokers: Sequence[int]) -> Sequence[int]:
    """Returns the broker IDs of a partition's replicas. `brokers` lists all brokers, preferred leader first."""
    assigned = [broker for broker in explicit_assignment(topic, number) if broker in brokers]
    count = max(len(assigned), topic.replication_factor, REPLICAS_MIN)
    # Compaction reads all earlier segments, so every broker must have them.
    if count >= len(brokers) or TopicSettings.for_topic(topic).compacts:
        return brokers
    chosen = assigned or brokers[:1]
    others = [broker for broker in brokers if broker not in chosen]
    # Rendezvous hashing moves as few partitions as possible when the brokers change.
    others.sort(key=lambda broker: crc32(b"%b/%d/%d" % (topic.id, number, broker)))
    return [*chosen, *others][:count]


def explicit_assignment(topic: Topic, number: int) -> list[int]:
    """Returns a partition's explicitly assigned brokers, or an empty list."""
    return topic.assignments[number] if number < len(topic.assignments) else []


def reported_replicas(topic: Topic, number: int, replicas: Sequence[int], leader: int) -> list[int]:
    """Returns the replicas to report to clients: those explicitly assigned, or else as many as the topic requested,
    including the leader if possible.
    """
    if assigned := [broker for broker in explicit_assignment(topic, number) if broker in replicas]:
        return assigned
    chosen = sorted(replicas, key=lambda broker: broker != leader)[: topic.replication_factor or None]
    return [broker for broker in replicas if broker in chosen]


def assignment_validation_error(assigned: Sequence[int], brokers: Collection[int]) -> str:
    """Returns why an assignment is invalid, or an empty string if it is valid."""
    if len(assigned) > len(brokers):
        return f"A partition cannot have {len(assigned)} replicas: the brokers are {sorted(brokers)}."
    if assigned and len(set(assigned)) == len(assigned) and set(assigned) <= set(brokers):
        return ""
    return f"Partitions cannot be assigned to {list(assigned)}: the brokers are {sorted(brokers)}."
