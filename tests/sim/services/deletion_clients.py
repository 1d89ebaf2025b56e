"""Simulated clients with one interface for all services: they write, read and delete named collections of values."""

import asyncio
import json
from contextlib import closing, suppress

from cluster.pb.etcd.etcdserverpb.rpc_pb2 import CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from lab.sim.cluster import SimCluster
from net.http.fetch import FetchLimits, fetch, prepare_request
from net.http.url import parse_url
from runtime import Runtime
from services.broker.simulation.client import SimClient, read_all
from services.broker.wire.client import NoResponseError
from services.broker.wire.messages.cluster import ConfigValue, CreateTopicsRequest, DeleteTopicsRequest
from services.broker.wire.messages.records import ProduceRequest
from services.broker.wire.messages.topics import ByTopic
from services.broker.wire.records import KafkaRecord, encode_batch
from services.cache.protocol.client import Client as RedisClient
from tests.sim.services.notifications.test_mail import send as send_mail
from tests.sim.services.objects.test_lifecycle import list_keys, request_until_success
from tests.unit.services.telemetry.records.local_stores import log, log_request

LOG_RETENTION_S = 90


class Client:
    """A client of the first node. A collection has at most 1,000 values."""

    def __init__(self, cluster: SimCluster, runtime: Runtime) -> None:
        self.cluster = cluster
        self.runtime = runtime
        self.node = cluster.members[0].name

    async def write(self, name: str, values: list[str]) -> None:
        raise NotImplementedError

    async def read(self, name: str) -> list[str]:
        raise NotImplementedError

    async def delete(self, name: str) -> None:
        raise NotImplementedError

    async def http(self, method: str, path: str, body: object = b"", *, port: str = "client", headers=()) -> object:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        url = parse_url(f"http://{self.cluster.address(self.node, port)}{path}")
        request = prepare_request(url, method, headers, data)
        response = await fetch(self.runtime.net, request, within_s=30, limits=FetchLimits())
        assert response.status < 300, response.body
        return json.loads(response.body) if response.body.startswith(b"{") else None


class Kv(Client):
    @property
    def stub(self) -> KVStub:
        return KVStub(self.cluster.channel(self.runtime, self.node))

    async def write(self, name, values):
        stub = self.stub
        for number, value in enumerate(values):
            await stub.Put(PutRequest(key=f"{name}/{number:03}".encode(), value=value.encode()))

    async def read(self, name):
        found = await self.stub.Range(RangeRequest(key=f"{name}/".encode(), range_end=f"{name}0".encode()))
        return [pair.value.decode() for pair in found.kvs]

    async def delete(self, name):
        request = DeleteRangeRequest(key=f"{name}/".encode(), range_end=f"{name}0".encode())
        deleted = await self.stub.DeleteRange(request)
        await self.stub.Compact(CompactionRequest(revision=deleted.header.revision))


class Topics(Client):
    replicas = -1
    configs: tuple[ConfigValue, ...] = ()

    def connect(self, name: str) -> SimClient:
        return SimClient(self.runtime.net, [self.cluster.address(self.node)], name)

    async def write(self, name, values):
        client = self.connect(name)
        topic = CreateTopicsRequest.Topic(name, 1, self.replicas, configs=list(self.configs))
        await client.call(CreateTopicsRequest([topic]))
        for value in values:
            while not await self._produce(client, value):
                await asyncio.sleep(0.2)

    async def _produce(self, client: SimClient, value: str) -> bool:
        batch = encode_batch([KafkaRecord(None, value.encode(), timestamp=int(self.runtime.clock.wall_s() * 1000))])
        data = ByTopic(client.topic, [ProduceRequest.Partition(0, batch)])
        with suppress(NoResponseError):  # The broker may not know the new topic yet.
            response = await client.call_leader(0, ProduceRequest(None, -1, 4000, [data]))
            client.raise_for_error(response.responses[0].partitions[0].error_code)
            return True
        return False

    async def read(self, name):
        return [bytes(record.value).decode() for record in await read_all(self.connect(name), 0)]

    async def delete(self, name):
        await self.connect(name).call(DeleteTopicsRequest([DeleteTopicsRequest.Topic(name)], [name]))


class TopicsOnThreeBrokers(Topics):
    """Creates topics whose sealed segments only three brokers keep."""

    replicas = 3
    configs = (ConfigValue("segment.bytes", str(1 << 20)),)


class Queues(Client):
    """Deletes the messages of a queue, and keeps the queue."""

    async def call(self, action: str, **request: object) -> dict:
        headers = [("x-amz-target", f"AmazonSQS.{action}"), ("content-type", "application/x-amz-json-1.0")]
        return await self.http("POST", "/", request, port="sqs", headers=headers)

    async def url(self, name: str) -> str:
        return (await self.call("CreateQueue", QueueName=name))["QueueUrl"]

    async def write(self, name, values):
        url = await self.url(name)
        for value in values:
            await self.call("SendMessage", QueueUrl=url, MessageBody=value)

    async def read(self, name):
        url = await self.url(name)
        found = await self.call("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=10, VisibilityTimeout=0)
        return [message["Body"] for message in found.get("Messages", [])]

    async def delete(self, name):
        await self.call("PurgeQueue", QueueUrl=await self.url(name))


class Objects(Client):
    async def write(self, name, values):
        await request_until_success(self.runtime, self.node, "PUT", f"/{name}")
        for number, value in enumerate(values):
            await request_until_success(self.runtime, self.node, "PUT", f"/{name}/{number:03}", value.encode())

    async def read(self, name):
        keys = await list_keys(self.runtime, self.node, name)
        replies = [await request_until_success(self.runtime, self.node, "GET", f"/{name}/{key}") for key in keys]
        return [reply.body.decode() for reply in replies]

    async def delete(self, name):
        for key in await list_keys(self.runtime, self.node, name):
            await request_until_success(self.runtime, self.node, "DELETE", f"/{name}/{key}")


class Cache(Client):
    async def execute(self, *command: object) -> object:
        with closing(await RedisClient.connect(self.runtime, self.cluster.address(self.node))) as client:
            return await client.execute(command)

    async def write(self, name, values):
        for value in values:
            assert await self.execute("RPUSH", name, value)

    async def read(self, name):
        return [value.decode() for value in await self.execute("LRANGE", name, 0, -1)]

    async def delete(self, name):
        assert await self.execute("DEL", name) == 1


class Documents(Client):
    """Deletes the items of a table, and keeps the table."""

    async def call(self, action: str, name: str, **request: object) -> dict:
        headers = [("x-amz-target", f"DynamoDB_20120810.{action}")]
        return await self.http("POST", "/", {"TableName": name, **request}, port="dynamodb", headers=headers)

    async def write(self, name, values):
        await self.call(
            "CreateTable",
            name,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "k", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "k", "AttributeType": "N"}],
        )
        for number, value in enumerate(values):
            await self.call("PutItem", name, Item={"k": {"N": str(number)}, "v": {"S": value}})

    async def read(self, name):
        return [item["v"]["S"] for item in (await self.call("Scan", name, ConsistentRead=True))["Items"]]

    async def delete(self, name):
        while keys := (await self.call("Scan", name, ProjectionExpression="k", ConsistentRead=True))["Items"]:
            for key in keys:
                await self.call("DeleteItem", name, Key=key)


class Search(Client):
    async def write(self, name, values):
        await self.http("PUT", f"/{name}", {"mappings": {"dynamic": False}})
        for number, value in enumerate(values):
            await self.http("PUT", f"/{name}/_doc/{number}", {"value": value})

    async def read(self, name):
        await self.http("POST", f"/{name}/_refresh")
        return [hit["_source"]["value"] for hit in (await self.http("GET", f"/{name}/_search"))["hits"]["hits"]]

    async def delete(self, name):
        await self.http("DELETE", f"/{name}")


class Schedules(Client):
    PATH = "/v1/scheduler/schedules"

    def __init__(self, cluster: SimCluster, runtime: Runtime) -> None:
        super().__init__(cluster, runtime)
        self.counts: dict[str, int] = {}

    async def write(self, name, values):
        for number, value in enumerate(values):
            schedule = {"expression": "at 2190-01-01", "target": {"queue": {"name": "jobs"}}, "body": value}
            await self.http("PUT", f"{self.PATH}/{name}-{number:03}", schedule)
        self.counts[name] = len(values)

    async def read(self, name):
        return [(await self.http("GET", f"{self.PATH}/{name}-000"))["body"]]

    async def delete(self, name):
        for number in range(self.counts[name]):
            await self.http("DELETE", f"{self.PATH}/{name}-{number:03}")


class Mail(Client):
    async def write(self, name, values):
        for value in values:
            raw = f"Subject: {name}\r\n\r\n{value}\r\n".encode()
            assert (await send_mail(self.runtime, self.cluster, self.cluster.members[0], raw)).startswith("250")

    async def read(self, name):
        found = await self.http("GET", f"/api/v1/search?query=subject:{name}", port="mail")
        paths = [f"/api/v1/message/{each['ID']}" for each in found["messages"]]
        return [(await self.http("GET", path, port="mail"))["Text"].strip() for path in paths]

    async def delete(self, name):
        await self.http("DELETE", f"/api/v1/search?query=subject:{name}", port="mail")


class Logs(Client):
    async def write(self, name, values):
        for value in values:
            request = log_request(name, log(value))
            await self.http("POST", "/v1/logs", request, headers=[("content-type", "application/x-protobuf")])

    async def delete(self, name):
        """Waits until all records have expired."""
        await asyncio.sleep(LOG_RETENTION_S)
