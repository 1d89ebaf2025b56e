"""The members of consumer groups that were connected before a restore."""

import asyncio
from collections import Counter

from services.broker.groups.former_members import REJOIN_S_MAX, FormerMembers
from tests.unit.services.broker.local_broker import run_simulated


def test_a_later_consumer_with_the_same_client_id_is_not_a_former_member() -> None:
    async def main() -> None:
        members = FormerMembers()
        members.expect(Counter([("quick", "rdkafka"), ("slow", "rdkafka")]))
        assert members.on_offset_fetch("quick", "rdkafka")
        assert members.on_offset_fetch("quick", "rdkafka")  # A second rebalance.
        await asyncio.sleep(REJOIN_S_MAX + 1)
        assert not members.on_offset_fetch("quick", "rdkafka")
        assert members.on_offset_fetch("slow", "rdkafka")

    run_simulated(main)
