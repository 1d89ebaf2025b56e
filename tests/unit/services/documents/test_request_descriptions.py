"""DynamoDB's requests as the pipeline sees them."""

import json
from contextlib import suppress

import pytest

from cluster.pipeline import Interceptor
from net.http import Headers, Request, Response
from services.documents.execution.store import StaleCatalog
from services.documents.model.errors import RequestError
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.documents.local_store import store_loop  # noqa: F401 - a fixture
from tests.unit.services.documents.test_table_grants import KEY, REQUESTS, store_with


class Totals(Interceptor):
    """Counts admissions and finished requests, without activating the pipeline."""

    def __init__(self, pipeline):
        self.admitted = 0
        self.finished = 0
        pipeline.install(self)

    def on_admission(self, request, subject):
        self.admitted += 1

    def on_finish(self, request):
        self.finished += 1


def root_store():
    store = store_with()
    store.caller.principal = None
    return store


def get_item(**fields):
    body = json.dumps({"TableName": "things", "Key": KEY, **fields}).encode()
    return Request("POST", "/", Headers([("x-amz-target", "DynamoDB_20120810.GetItem")]), body, "1.1")


@pytest.mark.parametrize("action", [each for each in REQUESTS if each != "GetRecords"])
def test_every_operation_records_its_table_without_users(action):
    store = root_store()
    recorder = Recorder(store.pipeline)
    streams = "Streams" * ("Stream" in action or "Shard" in action)
    with suppress(RequestError):
        store.send(f"DynamoDB{streams}_20120810.{action}", json.dumps(REQUESTS[action]).encode())
    assert [each[:2] for each in recorder.summary()] == [(action, ["things"])]


def test_outcomes_and_access():
    store = root_store()
    recorder = Recorder(store.pipeline)
    select = "SELECT * FROM things WHERE id = 'a'"
    insert = "INSERT INTO things VALUE {'id': 'a'}"
    store.call("ExecuteStatement", Statement=select)
    store.call("ExecuteStatement", Statement=insert)
    store.call("BatchExecuteStatement", Statements=[{"Statement": insert}])
    for action in ("GetItem", "Invented"):
        with pytest.raises(RequestError):
            store.call(action, TableName="absent", Key=KEY)
    assert recorder.summary() == [
        ("ExecuteStatement", ["things"], "ok", ""),
        ("ExecuteStatement", ["things"], "ok", ""),
        ("BatchExecuteStatement", ["things"], "partial", "DuplicateItem"),
        ("GetItem", ["absent"], "rejected", "ResourceNotFoundException"),
        ("unknown", ["DynamoDB_20120810.Invented"], "rejected", "UnknownOperationException"),
    ]
    assert [each.is_write for each in recorder.requests[:3]] == [False, True, True]


def test_a_denial_with_status_400_is_denied():
    store = store_with()
    recorder = Recorder(store.pipeline)
    with pytest.raises(RequestError):
        store.call("GetItem", TableName="things", Key=KEY)
    assert recorder.summary() == [("GetItem", ["things"], "denied", "AccessDeniedException")]


def test_a_denied_batch_names_the_action_and_all_tables():
    store = store_with()
    recorder = Recorder(store.pipeline)
    with pytest.raises(RequestError):
        store.call("BatchGetItem", RequestItems={name: {"Keys": [KEY]} for name in ("things", "others")})
    assert recorder.summary() == [("BatchGetItem", ["things", "others"], "denied", "AccessDeniedException")]
    assert recorder.requests[0].denial == "DynamoDB.BatchGetItem needs read on table 'things'"


def test_an_invalid_request_names_its_tables():
    store = root_store()
    recorder = Recorder(store.pipeline)
    with pytest.raises(RequestError):
        store.call("GetItem", TableName="things")
    with pytest.raises(RequestError):
        store.call("TransactWriteItems", TransactItems=[{"Put": {"TableName": name}} for name in ("things", "others")])
    assert [each[1] for each in recorder.summary()] == [["things"], ["things", "others"]]


def test_get_item_is_inline_only_while_the_pipeline_is_inactive():
    store = root_store()
    totals = Totals(store.pipeline)
    assert isinstance(store._api.handle(get_item()), Response)
    Recorder(store.pipeline)
    assert store.loop.run_until_complete(store._api.handle(get_item())).status == 200
    assert (totals.admitted, totals.finished) == (1, 1)
    (durations,) = store._api.operations["DynamoDB_20120810.GetItem"].durations.values()
    assert sum(durations.counts) == 2


@pytest.mark.filterwarnings("error")
def test_a_discarded_request_is_not_admitted():
    store = root_store()
    totals = Totals(store.pipeline)
    store._api.handle(get_item(ConsistentRead=True)).close()
    assert (totals.admitted, totals.finished) == (0, 0)


def test_a_request_that_is_executed_twice_is_admitted_once(monkeypatch):
    store = root_store()
    attempts = []
    totals = Totals(store.pipeline)
    read = store._api.items.read

    async def read_after_stale_catalog(key, *, consistent):
        attempts.append(key)
        if len(attempts) == 1:
            raise StaleCatalog
        return await read(key, consistent=consistent)

    monkeypatch.setattr(store._api.items, "read", read_after_stale_catalog)
    assert store.call("GetItem", TableName="things", Key=KEY, ConsistentRead=True) == {}
    assert (len(attempts), totals.admitted, totals.finished) == (2, 1, 1)


def test_a_failed_request_lists_the_table_of_an_arn_once():
    store = root_store()
    recorder = Recorder(store.pipeline)
    with pytest.raises(RequestError):
        store.call("GetItem", TableName="arn:aws:dynamodb:us-east-1:000000000000:table/absent", Key=KEY)
    assert recorder.requests[0].resources == ("absent",)
