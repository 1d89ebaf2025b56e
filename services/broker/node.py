"""The broker state that the APIs use. `main` constructs it."""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

import xxhash

from cluster.replica import ReplicaError
from cluster.replica.commands import Command
from cluster.replica.leadership_balance import PreferredLeader
from runtime import Clock, Randomness
from services.broker.backup_hold import BackupHold
from services.broker.catalog import ERROR_MESSAGES, AddPartitions, BrokerRecord, Catalog, CreateTopic, Topic
from services.broker.errors import ErrorAndMessage, ErrorCode
from services.broker.groups.former_members import FormerMembers
from services.broker.shard.partitions import Partition
from services.broker.shard.shard import DataShard, Shard
from services.broker.topics.placement import replica_set_of

_log = logging.getLogger(__name__)

CATALOG_REFRESH_TIMEOUT_S = 1.0


@dataclass(frozen=True, slots=True)
class BrokerNode:
    """One broker. Every broker has a replica of every shard."""

    member: int
    catalog: Catalog
    """The catalog of topics, as of the last command that this broker has applied."""
    catalog_shard: Shard
    shards: Sequence[DataShard]
    """The shards that store partitions, groups, transactions and queues, indexed by number."""
    numbers: Callable[[], Mapping[int, int]]
    """Returns the Kafka broker IDs of the current members, by member ID."""
    clock: Clock
    random: Randomness
    agreed_clock: Clock
    """The clock that determines when records, offsets and IDs expire."""
    seems_gone: Callable[[str], bool] = lambda name: False
    """Returns whether membership reports the named broker as failed or departed."""
    disk_full_reason: Callable[[], str] = lambda: ""
    """A callback that returns why a full disk blocks new records and topics, or an empty string."""
    clock_offset_ms: Callable[[], int] = lambda: 0
    """Returns the time by which `orrery clock advance` has moved both clocks."""
    copying: dict[int, Collection[str]] = field(default_factory=dict)
    """The logs that each broker is still copying, by broker ID. May be a few seconds stale."""
    backup_hold: BackupHold = field(default_factory=BackupHold)
    former_members: FormerMembers = field(default_factory=FormerMembers)
    topic_defaults: Mapping[str, str] = field(default_factory=dict)
    """The settings that are added to a topic's configuration unless it has them."""

    @property
    def _all_shards(self) -> list[Shard]:
        return [self.catalog_shard, *self.shards]

    @property
    def id(self) -> int:
        """The Kafka broker ID, or 0 if none is assigned yet."""
        return self.numbers().get(self.member, 0)

    @property
    def brokers(self) -> list[BrokerRecord]:
        """The records of the brokers that are current members and have registered in the catalog."""
        registered = self.catalog.brokers
        return [registered[broker_id] for broker_id in sorted(self.numbers().values()) if broker_id in registered]

    def shard_for_key(self, name: str) -> DataShard:
        """Returns the shard of a group or transactional ID. Its leader is the coordinator."""
        return self.shards[xxhash.xxh32_intdigest(name.encode()) % len(self.shards)]

    def get_led_partition(self, topic: Topic | None, number: int, epoch: int = -1) -> Partition | ErrorCode:
        """Returns a partition that this broker leads. `epoch` is the client's leader epoch, or -1 (KIP-320).

        Errors: UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH.
        """
        if topic is None or not 0 <= number < len(topic.shards):
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        shard = self.shards[topic.shards[number]]
        if not shard.is_active_leader:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        if epoch not in (-1, shard.leadership.term):
            return ErrorCode.FENCED_LEADER_EPOCH if epoch < shard.leadership.term else ErrorCode.UNKNOWN_LEADER_EPOCH
        return shard.partitions.get_or_create(topic.id, number)

    def log_end_offset(self, topic: str, number: int) -> int:
        """Returns the local log end offset of a partition, or 0 if it does not exist."""
        catalog_topic = self.catalog.topics.get(topic)
        if catalog_topic is None or not 0 <= number < len(catalog_topic.shards):
            return 0
        partition = self.shards[catalog_topic.shards[number]].partitions.get(catalog_topic.id, number)
        return partition.log.end if partition is not None else 0

    def end_before_leadership(self, topic: str, number: int) -> int:
        """Returns the log end offset that a partition had when its current leader epoch began."""
        if number not in self.partition_numbers(topic):
            return 0
        catalog_topic = self.catalog.topics[topic]
        shard = self.shards[catalog_topic.shards[number]]
        partition = shard.partitions.get(catalog_topic.id, number)
        return 0 if partition is None else partition.end_offset_for_epoch(shard.leadership.term - 1).start

    def partition_numbers(self, topic: str) -> range:
        """Returns the numbers of a topic's partitions. A missing topic has none."""
        catalog_topic = self.catalog.topics.get(topic)
        return range(0 if catalog_topic is None else len(catalog_topic.shards))

    def consumer_lag(self, topic: str, number: int, offset: int = -1) -> int:
        """Returns the number of a partition's retained offsets from a committed one on. Without a commit, all count."""
        if number not in self.partition_numbers(topic):
            return 0
        catalog_topic = self.catalog.topics[topic]
        partition = self.shards[catalog_topic.shards[number]].partitions.get(catalog_topic.id, number)
        if partition is None:
            return 0
        return max(0, partition.log.end - max(offset, partition.log.start))

    def shard_leader(self, shard: Shard) -> BrokerRecord | None:
        """Returns the record of a shard's leader, or None if there is no leader or it has not registered."""
        broker_id = self.numbers().get(shard.leadership.leader, -1)
        return self.catalog.brokers.get(broker_id)

    def shard_replica_ids(self, shard: Shard) -> list[int]:
        """Returns the broker IDs of a shard's replicas, with the preferred leader first."""
        brokers = sorted(set(self.numbers().values()).difference(self.catalog.leaving))
        first = shard.number % max(len(brokers), 1)
        return brokers[first:] + brokers[:first]

    def assigned_replicas(self, topic: Topic, number: int) -> Sequence[int]:
        """Returns the IDs of the brokers that retain the partition's complete log."""
        return replica_set_of(topic, number, self.shard_replica_ids(self.shards[topic.shards[number]]))

    def preferred_leader_member(self, shard: Shard) -> int:
        """Returns the member ID of a shard's preferred leader, or 0 if no broker is known."""
        preferred = next(iter(self.shard_replica_ids(shard)), 0)
        return next((member for member, broker in self.numbers().items() if broker == preferred), 0)

    def leader_preferences(self) -> list[PreferredLeader[object]]:
        if not self.numbers():
            return []
        return [
            PreferredLeader(shard.number, shard.replica, self.preferred_leader_member(shard))
            for shard in self._all_shards
        ]

    def in_sync_replicas(self, shard: Shard) -> list[int]:
        broker_ids = self.numbers()
        lagging = {broker_ids.get(member) for member in shard.replica.lagging_members}
        return [broker for broker in self.shard_replica_ids(shard) if broker not in lagging]

    def offline_brokers(self) -> set[int]:
        """Returns the IDs of the brokers that appear to be down. A leader of any shard counts as reachable."""
        broker_ids = self.numbers()
        own_id = broker_ids.get(self.member)
        leaders = (broker_ids.get(shard.leadership.leader) for shard in self._all_shards)
        unreachable = {broker.id for broker in self.brokers if broker.id != own_id and self.seems_gone(broker.name)}
        return unreachable.difference(leaders)

    async def refresh_catalog(self) -> None:
        """Waits until this broker has applied all acknowledged catalog changes.

        Without a leader, or on a timeout, it keeps the local catalog: clients that search for a live broker retry
        anyway.
        """
        if self.catalog_shard.leadership.leader:
            try:
                await self.catalog_shard.replica.read_barrier(timeout_s=CATALOG_REFRESH_TIMEOUT_S)
            except ReplicaError as error:
                _log.info("the catalog may be stale", extra={"reason": str(error)})

    async def refresh_catalog_if_unknown(self, partitions: Iterable[tuple[str, int]]) -> None:
        """Refreshes the catalog if any (topic, partition) is unknown, because another broker may have just
        created it.
        """
        topics = self.catalog.topics
        if any(name not in topics or number >= len(topics[name].shards) for name, number in partitions):
            await self.refresh_catalog()

    async def propose_catalog_change(self, command: Command[Catalog, ErrorCode]) -> ErrorAndMessage:
        """Proposes a catalog command and returns its outcome, which is REQUEST_TIMED_OUT if the result is unknown."""
        if isinstance(command, CreateTopic | AddPartitions):
            reason = self.disk_full_reason()
            if reason:
                return ErrorCode.KAFKA_STORAGE_ERROR, reason
        try:
            code = await self.catalog_shard.propose(command)
        except ReplicaError as error:
            _log.warning("a catalog change failed", extra={"reason": str(error)})
            # NOT_CONTROLLER sends clients to the leader, which they may reach even if this broker cannot.
            has_other_leader = self.catalog_shard.leadership.leader not in (0, self.member)
            code = ErrorCode.NOT_CONTROLLER if error.definite and has_other_leader else ErrorCode.REQUEST_TIMED_OUT
        return code, ERROR_MESSAGES.get(code)

    def now_ms(self) -> int:
        """Returns the Unix time in milliseconds, as the Kafka protocol uses it."""
        return int(self.clock.wall_s() * 1000)

    def retention_now_ms(self) -> int:
        """Returns the cluster-agreed Unix time in milliseconds for expiring data, or 0 until the brokers agree."""
        return int(self.agreed_clock.wall_s() * 1000)
