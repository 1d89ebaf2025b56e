"""The faults of DynamoDB in the small profile and in development mode. See also test_dynamodb_sqs_nodes.py."""

import time

import pytest
from botocore.exceptions import ClientError, ConnectionClosedError, ReadTimeoutError

from plugin.errors import OperatorError
from tests.conformance.clusters import wait_for
from tests.conformance.faults.item_and_queue_clients import Table, error_of, sort_keys, started


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with started(tmp_path_factory.mktemp("dynamodb"), "documents", "--profile", "small", "--dev") as running:
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    return cluster.client("dynamodb")


@pytest.fixture
def table(client):
    return Table(client)


@pytest.mark.parametrize(("fault", "applied"), [("drop-request", 0), ("drop-response", 1)])
def test_dropped_connection(cluster, table, fault, applied):
    with cluster.rule(f"dynamodb:UpdateItem:{table.name}#1 {fault}") as rule:
        with pytest.raises(ConnectionClosedError):
            table.increment()
        assert table.counter() == applied
        assert rule.entries()[0].hints.is_applied == bool(applied)


@pytest.mark.parametrize(
    ("fault", "applied"), [("drop-request", 1), ("drop-response", 2), ("error", 1), ("error-after", 2)]
)
def test_retry(cluster, table, fault, applied):
    with cluster.rule(f"dynamodb:UpdateItem#1 {fault}") as rule:
        table.increment(cluster.client("dynamodb", attempts=2))
        assert (table.counter(), rule.hits) == (applied, 1)


def test_delay_applies_the_write_after_the_client_has_left(cluster, table):
    with cluster.rule("dynamodb:UpdateItem#1 delay=1h"):
        with pytest.raises(ReadTimeoutError):
            table.increment(cluster.client("dynamodb", timeout_s=0.2))
        assert table.counter() == 0
    wait_for("the write is applied", lambda: table.counter() == 1, 10)


def test_delay_response(cluster, table):
    with cluster.rule("dynamodb:UpdateItem#1 delay-response=1h"):
        with pytest.raises(ReadTimeoutError):
            table.increment(cluster.client("dynamodb", timeout_s=0.2))
        wait_for("the write is applied", lambda: table.counter() == 1, 10)
    with cluster.rule("dynamodb:GetItem delay-response=100ms"):
        began_s = time.monotonic()
        assert table.counter() == 1
        assert time.monotonic() - began_s >= 0.09


@pytest.mark.parametrize("fault", ["drop-response", "error-after"])
def test_a_table_is_still_deleting_for_the_retry_of_a_faulted_deletion(cluster, client, table, fault):
    missing = ("ResourceNotFoundException", 400)
    other = Table(client)
    with cluster.rule(f"dynamodb:DeleteTable:{table.name}#1 {fault}") as rule:
        response = cluster.client("dynamodb", attempts=2).delete_table(TableName=table.name)
        assert (response["TableDescription"]["TableStatus"], rule.hits) == ("DELETING", 1)
        client.delete_table(TableName=other.name)
        assert error_of(client.delete_table, TableName=other.name) == missing


def test_errors(cluster, table):
    errors = [
        ("error", "ProvisionedThroughputExceededException", 400),
        ("error=ThrottlingException", "ThrottlingException", 400),
        ("error=RequestLimitExceeded", "RequestLimitExceeded", 400),
        ("error=TransactionConflictException", "TransactionConflictException", 400),
        ("error=InternalServerError", "InternalServerError", 500),
        ("error=ServiceUnavailable", "ServiceUnavailable", 503),
        ("error-after", "InternalServerError", 500),
    ]
    for fault, code, status in errors:
        with cluster.rule(f"dynamodb:UpdateItem {fault}"):
            assert error_of(table.increment) == (code, status)
        assert table.counter() == (fault == "error-after")
    with cluster.rule("dynamodb:ListTables error"):
        assert error_of(table.client.list_tables) == ("ThrottlingException", 400)


@pytest.mark.parametrize("rule", ["GetItem error=TransactionConflictException", "PutItem stale", "GetItem partial"])
def test_a_fault_that_dynamodb_cannot_show_is_rejected(cluster, rule):
    with pytest.raises(OperatorError, match="no matching operation has"), cluster.rule(f"dynamodb:{rule}"):
        pass


def test_cancelled_transaction(cluster, client, table):
    puts = [{"Put": {"TableName": table.name, "Item": table.item(s)}} for s in "ab"]
    with cluster.rule("dynamodb:Transact* error=TransactionCanceledException"), pytest.raises(ClientError) as raised:
        client.transact_write_items(TransactItems=puts)
    assert [reason["Code"] for reason in raised.value.response["CancellationReasons"]] == [
        "TransactionConflict",
        "None",
    ]
    assert table.query()["Items"] == []


def test_partial_batches(cluster, client, table):
    table.put("c")
    writes = [{"PutRequest": {"Item": table.item(s)}} for s in "ab"] + [{"DeleteRequest": {"Key": table.item("c")}}]
    with cluster.rule("dynamodb:Batch* partial") as rule:
        assert client.batch_write_item(RequestItems={table.name: writes})["UnprocessedItems"] == {
            table.name: writes[1:]
        }
        assert sort_keys(table.query()["Items"]) == ["a", "c"]
        keys = [table.item("a"), table.item("c")]
        got = client.batch_get_item(RequestItems={table.name: {"Keys": keys, "ConsistentRead": True}})
        assert got["Responses"] == {table.name: keys[:1]}
        assert got["UnprocessedKeys"] == {table.name: {"Keys": keys[1:], "ConsistentRead": True}}
        assert client.batch_get_item(RequestItems=got["UnprocessedKeys"])["Responses"] == {table.name: keys[1:]}
        statements = [{"Statement": f"DELETE FROM {table.name} WHERE p = 'p' AND s = '{s}'"} for s in "ac"]
        responses = client.batch_execute_statement(Statements=statements)["Responses"]
        assert [each.get("Error", {}).get("Code") for each in responses] == [None, "ThrottlingError"]
        assert (sort_keys(table.query()["Items"]), rule.hits) == (["c"], 3)


def test_partial_pages(cluster, client, table):
    other = Table(client)
    for s in "abc":
        table.put(s, g=s)
    with cluster.rule("dynamodb:* partial") as rule:
        assert (other.query()["Items"], rule.hits) == ([], 0)
        page = table.query(ScanIndexForward=False)
        assert (sort_keys(page["Items"]), page["LastEvaluatedKey"]) == (["c"], table.item("c"))
        only_c = {"FilterExpression": "g = :c", "ExpressionAttributeValues": {":c": {"S": "c"}}}
        pages = client.get_paginator("scan").paginate(TableName=table.name, **only_c)
        assert [sort_keys(each["Items"]) for each in pages] == [[], [], ["c"], []]
        selected = client.execute_statement(Statement=f"SELECT * FROM {table.name}")
        assert (sort_keys(selected["Items"]), "NextToken" in selected) == (["a"], True)
        names = [each["TableNames"] for each in client.get_paginator("list_tables").paginate()]
    assert names == [[name] for name in client.list_tables()["TableNames"]]


def test_stale_reads_undo_writes_that_precede_the_rule(cluster, client, table):
    for s, g in (("changed", "oldest"), ("changed", "old"), ("changed", "new"), ("created", "new"), ("deleted", "old")):
        table.put(s, g=g)
    client.delete_item(TableName=table.name, Key=table.item("deleted"))
    earlier = [table.item("changed", g="old"), table.item("deleted", g="old")]
    with cluster.rule("dynamodb:* stale") as rule:
        assert (table.get("never written"), table.get("changed", ConsistentRead=True)) == (None, "new")
        assert (sort_keys(table.query(ConsistentRead=True)["Items"]), rule.hits) == (["changed", "created"], 0)
        assert [table.get(s) for s in ("changed", "created", "deleted")] == ["old", None, "old"]
        keys = [table.item(s) for s in ("changed", "created", "deleted")]
        assert client.batch_get_item(RequestItems={table.name: {"Keys": keys}})["Responses"][table.name] == earlier
        assert table.query()["Items"] == client.scan(TableName=table.name)["Items"] == earlier
        assert client.execute_statement(Statement=f"SELECT * FROM {table.name}")["Items"] == earlier
        assert [table.query("g", g)["Items"] for g in ("oldest", "old", "new")] == [[], earlier, []]
    assert table.get("changed") == "new"


def test_hints(cluster, client, table):
    with cluster.rule(None) as log:
        table.get("a")
        table.put("a", g="1")
        table.get("a")
        table.get("a", ConsistentRead=True)
        table.query()
        table.increment()
        table.query()
        client.describe_limits()
        missing, put, recent, consistent, single, increment, several, limits = (each.hints for each in log.entries())
    for_reads = ["drop-response", "error", "delay-response"]
    assert ("stale" in missing.kinds, missing.worthwhile_kinds) == (True, for_reads)
    assert ("stale" in consistent.kinds, recent.worthwhile_kinds) == (False, [*for_reads, "stale"])
    assert single.worthwhile_kinds == [*for_reads, "stale"]
    assert several.worthwhile_kinds == [*for_reads, "partial", "stale"]
    assert (put.is_idempotent, increment.is_idempotent) == (True, False)
    assert (len(put.worthwhile_kinds), limits.worthwhile_kinds) == (6, [])


def test_boto3_with_its_default_retries(cluster, table):
    with cluster.rule("dynamodb:BatchWriteItem partial") as rule, cluster.rule("dynamodb:UpdateItem#1 drop-response"):
        assert cluster.run_boto3("write_table", table.name) == {"counter": 2}
        assert rule.hits == 2
    assert sort_keys(table.query()["Items"]) == ["a", "b", "c", "counter", "d"]
