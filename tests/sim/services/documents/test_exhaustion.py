"""The documents service in the simulator with exhausted disks, and with clients that do not read their responses."""

import asyncio
import json
from contextlib import suppress

import pytest

from net.http.address import split_address
from net.http.client_connection import NoResponse
from services.documents.execution import transactions
from tests.sim.services.documents.cluster import ErrorResponse, key, number, simulate
from tests.sim.services.documents.test_documents import balances, create_accounts, error_code, transfer


@pytest.mark.parametrize(("step", "moved"), [(transactions.PREPARED, 0), (transactions.DECIDED, 1)])
def test_an_abandoned_transaction_is_resolved_on_full_disks(step, moved):
    async def scenario(cluster):
        await create_accounts(cluster)

        def fill_disks_and_kill_coordinator():
            for host in cluster.members:
                host.disk.capacity_bytes = 10 * host.disk.used_bytes
            cluster.members[0].kill()

        cluster.world.sites.arm(cluster.members[0], step, fill_disks_and_kill_coordinator)
        with pytest.raises(OSError):
            await cluster.call("TransactWriteItems", via=0, TransactItems=transfer(0, 1))
        cluster.world.sites.disarm(step)
        await cluster.until(lambda: all(store.disk_full_reason() for store in cluster.stores()))
        await cluster.until(lambda: not any(state.locks for state in cluster.states()))
        assert balances(await cluster.scan())["1"] == moved
        assert (
            await error_code(cluster.call("TransactWriteItems", TransactItems=transfer(0, 1))) == "ServiceUnavailable"
        )
        await cluster.call("TransactWriteItems", TransactItems=[{"Delete": {"TableName": "things", "Key": key(2)}}])
        await cluster.call("BatchWriteItem", RequestItems={"things": [{"DeleteRequest": {"Key": key(3)}}]})

        for host in cluster.members:
            host.disk.capacity_bytes = None
        cluster.heal()
        await cluster.settle()
        await cluster.until(lambda: not any(store.disk_full_reason() for store in cluster.stores()))
        await cluster.call("TransactWriteItems", TransactItems=transfer(0, 1))
        await cluster.settle()
        expected = {"0": -moved - 1, "1": moved + 1, "4": 0, "5": 0}
        assert balances(await cluster.scan()) == balances(await cluster.scan(IndexName="by-group")) == expected

    simulate(scenario, {"disk.kept_free_share": 0.95})


def test_reads_continue_and_writes_recover_after_the_last_byte_is_used():
    async def scenario(cluster):
        await cluster.create()
        await cluster.things("PutItem", Item=key("a"))
        await cluster.settle()
        for host in cluster.members:
            host.disk.capacity_bytes = host.disk.used_bytes
        with suppress(ErrorResponse, NoResponse):  # A node without a quorum ends a request that has no response.
            await cluster.things("PutItem", Item={**key("b"), "x": {"S": "x" * 300_000}})
        await cluster.until(lambda: all(store.disk_full_reason() for store in cluster.stores()))
        assert await error_code(cluster.things("PutItem", Item=key("c"))) == "ServiceUnavailable"
        assert await cluster.things("GetItem", Key=key("a")) == {"Item": key("a")}
        assert key("a") in (await cluster.things("Scan"))["Items"]
        for host in cluster.members:
            host.disk.capacity_bytes = None
        await cluster.until(lambda: not any(store.disk_full_reason() for store in cluster.stores()))
        await cluster.settle()
        await cluster.things("PutItem", Item={**key("d"), "g": number(1)})
        assert (await cluster.scan()).keys() - {"b"} == {"a", "d"}

    simulate(scenario)


class StalledClient(asyncio.Protocol):
    """Sends one request and never reads the response."""

    def __init__(self, action, request):
        body = json.dumps(request)
        head = f"POST / HTTP/1.1\r\nhost: a\r\nx-amz-target: DynamoDB_20120810.{action}\r\ncontent-length: {len(body)}"
        self._request = f"{head}\r\n\r\n{body}".encode()

    def connection_made(self, transport):
        self.transport = transport
        transport.pause_reading()
        transport.write(self._request)


def test_unread_responses_stay_within_the_memory_budget():
    keys = [key(name) for name in range(3)]
    requests = [
        ("Scan", {"TableName": "things", "ConsistentRead": True}),
        ("BatchGetItem", {"RequestItems": {"things": {"Keys": keys, "ConsistentRead": True}}}),
        ("ExecuteStatement", {"Statement": "SELECT * FROM things"}),
    ]

    async def scenario(cluster):
        await cluster.create()
        for each in keys:
            await cluster.things("PutItem", Item={**each, "x": {"S": "x" * 400_000}})
        name = cluster.members[0].name
        budget = cluster.services[name].process.budget
        clients = [StalledClient(*each) for each in requests * 4]
        budget.bytes_max = 3 << 20

        async def connect():
            for client in clients:
                await cluster.runtime.net.connect(lambda c=client: c, *split_address(cluster.address(name, "dynamodb")))

        await cluster.clients[0].spawn(connect(), name="stalled clients")
        reader = asyncio.ensure_future(cluster.things("Scan", via=0))
        held = []
        await cluster.until(lambda: held.append(budget.held) or (reader.done() and len(held) > 20))
        assert reader.result()["Count"] == 3
        assert 1 << 20 < max(held) <= budget.bytes_max

    simulate(scenario)
