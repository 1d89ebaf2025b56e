"""A simulated documents cluster with a DynamoDB client."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import closing

from lab.sim.cluster import SimCluster
from net.http import HttpClient, parse_url
from runtime.sim import SwarmOptions, World, run
from services.documents.model.tables import storage_key
from tests.sim.services.test_backup import boot_idle_runtime

WAIT_S = 120
STREAM_ACTIONS = ("ListStreams", "DescribeStream", "GetShardIterator", "GetRecords")
BY_GROUP = {
    "IndexName": "by-group",
    "KeySchema": [{"AttributeName": "g", "KeyType": "HASH"}],
    "Projection": {"ProjectionType": "ALL"},
}
ATTRIBUTES = [{"AttributeName": "k", "AttributeType": "S"}, {"AttributeName": "g", "AttributeType": "N"}]


class ErrorResponse(Exception):
    def __init__(self, status: int, body: dict) -> None:
        super().__init__(body)
        self.status = status
        self.code = body["__type"].partition("#")[2]
        self.body = body


def key(name: object) -> dict:
    return {"k": {"S": str(name)}}


def number(value: int) -> dict:
    return {"N": str(value)}


class DocumentsCluster(SimCluster):
    """Three members by default, and one table named `things` with the partition key `k`."""

    def __init__(self, world: World, settings: dict, nodes: int = 3) -> None:
        super().__init__(world, {"documents": nodes}, ["client"], {"documents": settings})

    async def call(self, action: str, *, via: int | None = None, **request) -> dict:
        """Sends one request to a member, by default a random running one. Raises ErrorResponse or OSError."""
        host = self.world.random.choice(self.running()) if via is None else self.members[via]
        url = parse_url(f"http://{self.address(host.name, 'dynamodb')}/")
        target = f"DynamoDB{'Streams' if action in STREAM_ACTIONS else ''}_20120810.{action}"

        async def send() -> tuple[int, bytes] | OSError:
            try:
                with closing(HttpClient(self.runtime.net)) as client:
                    body = json.dumps(request).encode()
                    async with await client.request("POST", url, [("x-amz-target", target)], body) as response:
                        chunks = []
                        while chunk := await response.stream.read(1 << 16):
                            chunks.append(bytes(chunk))
                        return response.status, b"".join(chunks)
            except OSError as error:
                return error

        result = await self.clients[0].spawn(send(), name="request")
        if isinstance(result, OSError):
            raise result
        if result[0] != 200:
            raise ErrorResponse(result[0], json.loads(result[1]))
        return json.loads(result[1])

    async def things(self, action: str, **request) -> dict:
        return await self.call(action, TableName="things", **request)

    def running(self) -> list:
        return [host for host in self.members if host.process is not None and host.name in self.services]

    def stores(self) -> list:
        return [self.services[host.name].store for host in self.running()]

    async def until(self, condition: Callable[[], object]) -> None:
        for _ in range(WAIT_S * 10):
            if condition():
                return
            await asyncio.sleep(0.1)
        raise AssertionError("the condition did not become true")

    async def settle(self) -> None:
        """Waits until all members are ready, and no lock, index change or table change is outstanding."""

        def is_settled() -> bool:
            return (
                len(self.running()) == len(self.members)
                and all(check.ok for service in self.services.values() for check in service.checks())
                and not any(store.catalog.pending for store in self.stores())
                and not any(state.locks or any(state.undelivered()) for state in self.states())
            )

        await asyncio.sleep(1)
        await self.until(is_settled)

    def states(self) -> list:
        return [shard.state for store in self.stores() for shard in store.shards.shards]

    async def create(self, *, indexed: bool = False, **options) -> dict:
        return await self.things(
            "CreateTable",
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
            AttributeDefinitions=ATTRIBUTES[: 1 + indexed],
            GlobalSecondaryIndexes=[BY_GROUP] if indexed else None,
            **options,
        )

    def routing_key(self, name: object) -> bytes:
        return storage_key(self.stores()[0].catalog.tables["things"], key(name))[:16]

    async def split(self, at: bytes) -> None:
        async def try_split(store) -> None:
            store.shards.try_split(at)

        for _ in range(WAIT_S * 5):
            if any(state.descriptor.low == at for state in self.states()):
                return
            for host in self.running():
                await host.spawn(try_split(self.services[host.name].store), name="split")
            await asyncio.sleep(0.2)
        raise AssertionError("the shard did not split")

    async def scan(self, **options) -> dict[str, dict]:
        """Returns the entries of the table or of an index by key, and checks that no key occurs twice."""
        items = []
        start = None
        while True:
            consistent = "IndexName" not in options
            page = await self.things("Scan", Limit=7, ConsistentRead=consistent, ExclusiveStartKey=start, **options)
            items += page["Items"]
            if (start := page.get("LastEvaluatedKey")) is None:
                assert len({item["k"]["S"] for item in items}) == len(items)
                return {item["k"]["S"]: item for item in items}

    async def read_stream(self) -> list[dict]:
        """Returns all records of the table's latest stream, reading parent shards first."""
        arn = (await self.things("DescribeTable"))["Table"]["LatestStreamArn"]
        records = []
        finished = {None}
        for shard in (await self.call("DescribeStream", StreamArn=arn))["StreamDescription"]["Shards"]:
            assert shard.get("ParentShardId") in finished
            position = {"StreamArn": arn, "ShardId": shard["ShardId"], "ShardIteratorType": "TRIM_HORIZON"}
            iterator = (await self.call("GetShardIterator", **position))["ShardIterator"]
            while iterator:
                page = await self.call("GetRecords", ShardIterator=iterator, Limit=20)
                records += page["Records"]
                if "NextShardIterator" not in page:
                    finished.add(shard["ShardId"])
                iterator = page["Records"] and page.get("NextShardIterator")
        return records


def simulate(
    scenario: Callable[[DocumentsCluster], Awaitable[None]], settings: dict | None = None, nodes: int = 3
) -> None:
    async def main(world: World) -> None:
        cluster = DocumentsCluster(world, settings or {}, nodes)
        cluster.boot_all()
        cluster.runtime = await boot_idle_runtime(cluster.clients[0])
        await cluster.settle()
        await scenario(cluster)
        assert not cluster.broken

    run(1, main, options=SwarmOptions())
