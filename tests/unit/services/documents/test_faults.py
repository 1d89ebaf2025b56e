"""Stale reads against a model, the limits of the write history, and the hint for idempotence."""

import random

import pytest

from cluster.pipeline.faults.injector import FaultInjector
from cluster.pipeline.faults.messages import NewRule, NodeRule
from services.documents.state import recent_writes
from services.documents.state.recent_writes import AGE_MS_MAX, RecentWrites
from services.documents.state.records import Change
from tests.unit.cluster.pipeline.standalone import Recorder
from tests.unit.services.documents.local_store import LocalStore, store_loop  # noqa: F401


def schema(partition, sort):
    return [{"AttributeName": partition, "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}]


def new_store():
    store = LocalStore()
    keys_only = {"ProjectionType": "KEYS_ONLY"}
    store.call(
        "CreateTable",
        TableName="items",
        KeySchema=schema("p", "s"),
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in "psgl"],
        GlobalSecondaryIndexes=[{"IndexName": "global", "KeySchema": schema("g", "s"), "Projection": keys_only}],
        LocalSecondaryIndexes=[{"IndexName": "local", "KeySchema": schema("p", "l"), "Projection": keys_only}],
        BillingMode="PAY_PER_REQUEST",
    )
    return store


def add_rule(store, rule):
    async def add():
        FaultInjector(store.pipeline, "node", None, None).add("1", NodeRule(NewRule(rule, seed=1), ""))

    store.loop.run_until_complete(add())


def write(store, key, item):
    if item is None:
        store.call("DeleteItem", TableName="items", Key={"p": {"S": key[0]}, "s": {"S": key[1]}})
    else:
        store.call("PutItem", TableName="items", Item=item)


def read_all(store):
    """Returns the pages of each kind of range read."""

    def pages(action, **request):
        found = [store.call(action, TableName="items", Limit=2, **request)]
        while start := found[-1].get("LastEvaluatedKey"):
            found.append(store.call(action, TableName="items", Limit=2, ExclusiveStartKey=start, **request))
        return found

    results = [pages("Scan"), pages("Scan", IndexName="global"), pages("Scan", IndexName="local")]
    fetching = {"IndexName": "local", "Select": "ALL_ATTRIBUTES"}
    for name, options in (("p", {}), ("g", {"IndexName": "global"}), ("p", fetching)):
        for forward in (True, False):
            condition = {"KeyConditionExpression": f"{name} = :v", "ExpressionAttributeValues": {":v": {"S": "a"}}}
            results.append(pages("Query", ScanIndexForward=forward, **condition, **options))
    return results


@pytest.mark.parametrize("seed", range(5))
def test_stale_reads_equal_those_of_a_table_without_the_latest_writes(seed):
    rng = random.Random(seed)
    store = new_store()
    model = new_store()
    current = {}
    expected = {}
    for step in range(60):
        if step == 40:  # Earlier writes are not recorded.
            expected = dict(current)
            Recorder(store.pipeline)
        key = rng.choice("ab"), rng.choice("abcdefgh")
        values = {"p": key[0], "s": key[1], "step": str(step)} | {
            name: rng.choice("ab") for name in rng.choices("gl", k=2)
        }
        item = None if rng.random() < 0.25 else {name: {"S": value} for name, value in values.items()}
        if item != current.get(key):
            expected[key] = current.get(key)
            current[key] = item
        write(store, key, item)
    for key, item in expected.items():
        write(model, key, item)
    assert read_all(store) != read_all(model)
    add_rule(store, "dynamodb:* stale")
    assert read_all(store) == read_all(model)


def test_the_history_is_bounded(monkeypatch):
    monkeypatch.setattr(recent_writes, "ITEMS_MAX", 2)
    monkeypatch.setattr(recent_writes, "IMAGE_BYTES_MAX", 10)
    writes = RecentWrites()
    for key in (b"a", b"b", b"a", b"c"):
        writes.record(key, Change(0, b"1", b"2"))
    assert [key for key, _ in writes.with_prefix(b"", AGE_MS_MAX)] == [b"a", b"c"]
    assert (writes.with_prefix(b"", AGE_MS_MAX + 1), writes.get(b"a", AGE_MS_MAX + 1)) == ([], None)
    writes.record(b"d", Change(0, None, bytes(9)))
    assert [key for key, _ in writes.with_prefix(b"", 0)] == [b"d"]


@pytest.mark.parametrize(
    ("update", "condition", "value", "expected"),
    [
        ("ADD n :v", "", {"N": "1"}, False),
        ("SET n = if_not_exists(n, :v) - :v", "", {"N": "1"}, False),
        ("SET a = list_append(a, :v)", "", {"L": []}, False),
        ("REMOVE a[0] SET m = :v", "", {"N": "1"}, False),
        ("ADD n :v", "attribute_exists(p)", {"N": "1"}, False),
        ("SET n = n - :v", "n >= :v", {"N": "1"}, False),
        ("ADD n :v", "n = :v", {"N": "1"}, True),
        ("ADD n :v SET done = :v", "n >= :v AND attribute_not_exists(done)", {"N": "1"}, True),
        ("ADD tags :v", "", {"SS": ["a"]}, True),
        ("SET m = n + :v", "", {"N": "1"}, True),
    ],
)
def test_idempotence(update, condition, value, expected):
    store = new_store()
    key = {"p": {"S": "p"}, "s": {"S": "s"}}
    recorder = Recorder(store.pipeline)
    item = key | {"n": {"N": "1"}, "a": {"L": [{"N": "1"}]}}
    request = {"TableName": "items", "Key": key, "UpdateExpression": update, "ExpressionAttributeValues": {":v": value}}
    request |= {"ConditionExpression": condition} if condition else {}
    transaction = {"TransactItems": [{"Update": request}]}
    calls = [
        ("UpdateItem", request, expected),
        ("TransactWriteItems", transaction, expected),
        ("TransactWriteItems", transaction | {"ClientRequestToken": "t"}, True),
    ]
    for action, parameters, is_idempotent in calls:
        store.call("PutItem", TableName="items", Item=item)
        store.call(action, **parameters)
        assert store.pipeline.protocols["dynamodb"].fault_support.is_idempotent(recorder.requests[-1]) == is_idempotent
