"""The real API, executors and state machines in one process. A fake replica applies each command at once."""

import asyncio
import random
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest
from prometheus_client import CollectorRegistry

from cluster.aws.regions import Regions
from cluster.replica.command_machine import StructStateMachine
from cluster.replica.interface import DeferredCommandResult
from cluster.replica.range_machine import RangeMachine
from cluster.replica.range_shards import RangeShards
from cluster.replica.range_state import ShardDescriptor
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.shards import Shard
from cluster.replica.split_policy import SplitPolicy
from cluster.replica.state import LocalReplicatedState, StateReplica
from net.http import Headers, Request, Response
from net.rpc.response_budget import ResponseBudget
from runtime.real import SystemClock
from services.documents.api.dynamodb import DynamoDbApi
from services.documents.execution.batching import WriteBatcher
from services.documents.execution.indexes import deliver_index_changes
from services.documents.execution.items import ItemExecutor
from services.documents.execution.store import Store
from services.documents.execution.tables import TableExecutor
from services.documents.execution.transactions import Coordinator
from services.documents.metrics import DocumentMetrics
from services.documents.model.errors import RequestError
from services.documents.state.catalog import Catalog
from services.documents.state.shard import ItemShard
from tests.unit.cluster.aws.fixed_user import FixedUser
from tests.unit.cluster.pipeline.standalone import new_pipeline

METRICS = DocumentMetrics(CollectorRegistry())


class ImmediateReplica:
    recovery_status = ""
    group = SimpleNamespace()

    def __init__(self, machine):
        self._machine = machine
        self._index = 0
        self._applying = asyncio.Lock()

    async def propose(self, command, *, timeout_s):
        async with self._applying:
            return await self._apply(command)

    async def _apply(self, command):
        self._index += 1
        result = self._machine.apply([(self._index, command)])[0]
        return await result.finish() if isinstance(result, DeferredCommandResult) else result

    async def read_barrier(self, *, timeout_s):
        pass


class LocalStore:
    """A store with one shard. Each call returns once its indexes and table changes are complete."""

    loop: asyncio.AbstractEventLoop

    def __init__(self):
        self._tasks = []
        self.is_upgraded = True
        self.region = "us-east-1"
        self.loop.run_until_complete(self._start())

    async def _start(self):
        catalog = StructStateMachine(Catalog())
        machine = RangeMachine(in_memory_state_machine(ItemShard), ShardDescriptor(2, b"", None), None, None)
        self._shard = Shard(2, ImmediateReplica(machine), SimpleNamespace(machine=machine))
        shards = RangeShards(SimpleNamespace(host=SimpleNamespace(child_groups={})), list, "", ItemShard, SplitPolicy())
        shards._group_by_low_key[b""] = 2
        shards._add(self._shard)
        group = LocalReplicatedState([StateReplica(ImmediateReplica(catalog), catalog)])
        randomness = SimpleNamespace(bytes=random.Random(1).randbytes)
        regions = Regions(has_feature=self._has_feature)
        self._store = store = Store(group, shards, SystemClock(), SystemClock(), randomness, METRICS, str, str, regions)
        self.caller = FixedUser()
        self.pipeline = new_pipeline()
        self._api = DynamoDbApi(self.pipeline, self.caller, store, ResponseBudget())
        self._api.items = ItemExecutor(store, WriteBatcher(store, self), Coordinator(store, self))
        self.spawn(deliver_index_changes(store, self._shard), name="indexes")

    async def _has_feature(self, _feature):
        return self.is_upgraded

    def spawn(self, work, *, name):
        self._tasks.append(self.loop.create_task(work, name=name))

    @property
    def tables(self):
        return self._store.catalog.tables

    @property
    def entries(self):
        return dict(self._shard.state.scan(b"i", b"m"))

    def call(self, action, **request):
        return self.send(f"DynamoDB_20120810.{action}", msgspec.json.encode(request))

    def send(self, target, body):
        """Returns the decoded response, or raises RequestError."""
        credential = f"AWS4-HMAC-SHA256 Credential=key/20260101/{self.region}/dynamodb/aws4_request"
        request = Request("POST", "/", Headers([("x-amz-target", target), ("authorization", credential)]), body, "1.1")
        response = self.respond(request)
        document = msgspec.json.decode(response.body or b"{}")
        if response.status == 200:
            return document
        assert response.status == 400, document
        code = document.pop("__type").partition("#")[2]
        raise RequestError(code, document.pop("message", None) or document.pop("Message"), document)

    def respond(self, request):
        return self.loop.run_until_complete(self._serve(request))

    async def _serve(self, request):
        result = self._api.handle(request)
        response = result if isinstance(result, Response) else await result
        for name in list(self._store.catalog.pending):
            await TableExecutor(self._store)._try_complete(self.tables[name])
        while response.status == 200 and (self._shard.state.locks or any(self._shard.state.undelivered())):
            assert not any(task.done() and task.exception() for task in self._tasks)
            await asyncio.sleep(0)
        return response


@pytest.fixture(autouse=True)
def store_loop():
    """Runs the stores of one test, and cancels their tasks afterwards."""
    with closing(asyncio.Runner(loop_factory=asyncio.new_event_loop)) as runner:
        LocalStore.loop = runner.get_loop()
        yield
