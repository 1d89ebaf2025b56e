"""The faults of DynamoDB and SQS in the standard profile, with TLS and users, outside development mode."""

import json

import pytest
from botocore.exceptions import ConnectionClosedError

from tests.conformance.clusters import addresses, wait_for
from tests.conformance.faults.item_and_queue_clients import Queue, Table, bodies, error_of, started


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with started(tmp_path_factory.mktemp("nodes"), "broker,documents", "--secure", "--users") as running:
        yield running


def node_clients(cluster, api, service):
    return [cluster.client(api, endpoint_url=f"https://{each}") for each in addresses(cluster.port_base, service, api)]


def test_dynamodb(cluster):
    nodes = node_clients(cluster, "dynamodb", "documents")
    table = Table(nodes[0])
    with cluster.rule("dynamodb:UpdateItem#3 drop-response"):
        table.increment(nodes[2])
        table.increment(nodes[0])
        with pytest.raises(ConnectionClosedError):
            table.increment(nodes[1])
    assert table.counter() == 3
    with cluster.rule("dynamodb:GetItem error"):  # This request would otherwise take the fast path.
        assert error_of(table.get, s="a") == ("ProvisionedThroughputExceededException", 400)
    with cluster.rule("dynamodb:* stale"):
        table.put("a", g="old")
        nodes[1].transact_write_items(
            TransactItems=[{"Put": {"TableName": table.name, "Item": table.item("a", g="new")}}]
        )
        for node in nodes:
            assert table.get("a", node) == "old"
            assert [table.query("g", g, node)["Count"] for g in ("old", "new")] == [1, 0]


def test_sqs(cluster):
    nodes = node_clients(cluster, "sqs", "broker")
    queue = Queue(nodes[0])
    with cluster.rule("sqs:ReceiveMessage#3 duplicate"):
        for node, body in zip(nodes, "abc", strict=True):
            assert queue.receive(node) == []
            queue.send(body)
            assert bodies(queue.receive(node, WaitTimeSeconds=10)) == [body]
        assert bodies(queue.drain(nodes[0])) == ["c"]


def test_a_denied_request_gets_no_fault(cluster):
    user = json.loads(cluster.command("users", "add", "bob", "--json"))
    keys = {"aws_access_key_id": user["access_key_id"], "aws_secret_access_key": user["secret_access_key"]}
    queue = Queue(cluster.client("sqs"))
    table = Table(cluster.client("dynamodb"))
    sqs = cluster.client("sqs", **keys)
    dynamodb = cluster.client("dynamodb", **keys)

    def errors():
        calls = (lambda: queue.send("a", sqs), lambda: queue.receive(sqs), lambda: table.increment(dynamodb))
        return [error_of(call)[0] for call in calls]

    denials = ["AccessDenied", "AccessDenied", "AccessDeniedException"]
    wait_for("the nodes know the user", lambda: errors() == denials, 20)
    with cluster.rule("*:*:name* drop-request") as rule:
        assert (errors(), rule.hits) == (denials, 0)
