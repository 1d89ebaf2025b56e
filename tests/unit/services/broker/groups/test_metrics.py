from prometheus_client import CollectorRegistry

from services.broker.catalog import DeleteTopic
from services.broker.groups.coordinator import GroupCoordinator
from services.broker.groups.group import GroupSettings
from services.broker.groups.offsets import CommitOffsets
from services.broker.groups.records import Offset, TopicOffsets
from services.broker.groups.stalls import StallDetector
from services.broker.metrics import GroupMetrics
from services.broker.transactions.records import ProducerEpoch
from tests.unit.services.broker.groups.local_coordinator import running_coordinator
from tests.unit.services.broker.groups.modern_members import TOPIC_ID, Member
from tests.unit.services.broker.local_broker import run_simulated


def test_only_coordinator_reports_group_metrics() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            await served.join_and_sync()
            registry = CollectorRegistry()
            GroupMetrics(registry, served.node, served.coordinator, StallDetector(served.node, served.coordinator))
            assert registry.get_sample_value("orrery_broker_groups", {"state": "Stable"}) == 1
            assert registry.get_sample_value("orrery_broker_group_members", {"group": "g"}) == 1
            assert registry.get_sample_value("orrery_broker_group_generation", {"group": "g"}) == 1
            elsewhere = CollectorRegistry()
            other = GroupCoordinator(served.node, GroupSettings())
            GroupMetrics(elsewhere, served.node, other, StallDetector(served.node, other))
            assert elsewhere.get_sample_value("orrery_broker_groups", {"state": "Stable"}) is None

    run_simulated(main)


def test_deleted_topic_has_no_lag_series() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            member = Member(served, "a")
            await member.beat()
            await member.commit(0, member.epoch)
            registry = CollectorRegistry()
            GroupMetrics(registry, served.node, served.coordinator, StallDetector(served.node, served.coordinator))
            labels = {"group": "g", "topic": "t"}
            assert registry.get_sample_value("orrery_broker_group_lag", labels) == 0
            await served.node.catalog_shard.propose(DeleteTopic("t", TOPIC_ID))
            assert registry.get_sample_value("orrery_broker_group_lag", labels) is None

    run_simulated(main)


def test_the_lag_of_a_stopped_group_includes_partitions_without_a_commit() -> None:
    async def main() -> None:
        async with running_coordinator() as served:
            for number in (0, 0, 0, 1, 1):
                await served.broker.write(number, ProducerEpoch(-1, -1), -1, attributes=0)
            offsets = {"t": TopicOffsets(TOPIC_ID, {0: Offset(2, -1, "", 1000, 1000)})}
            await served.node.shard_for_key("g").propose(CommitOffsets("g", -1, offsets))
            registry = CollectorRegistry()
            GroupMetrics(registry, served.node, served.coordinator, StallDetector(served.node, served.coordinator))
            assert registry.get_sample_value("orrery_broker_group_lag", {"group": "g", "topic": "t"}) == 3

    run_simulated(main)
