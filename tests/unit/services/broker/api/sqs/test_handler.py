"""The SQS handler in virtual time: both protocols, grants and malformed input."""

import asyncio
import json
import random
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from urllib.parse import urlencode

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.users.authenticator import Authenticator
from net.http import Headers, Request
from services.broker.api.grpc.queues import QueueServicer
from services.broker.api.sqs.denials import denial_warnings
from services.broker.api.sqs.handler import SqsHandler
from services.broker.api.sqs.messages import attributes_md5
from services.broker.api.sqs.port import metric_aliases
from services.broker.wire.records import KafkaRecord
from tests.unit.cluster.aws.fixed_user import FixedUser
from tests.unit.cluster.pipeline.standalone import Recorder, new_pipeline
from tests.unit.cluster.users.local_users import LocalUsers
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated
from tests.unit.services.broker.queues.test_service import serving


class FakePrincipal:
    """A user with all grants, or with the (action, queue) pairs in `grants`."""

    name = "ann"
    grants = None

    def __init__(self, access):
        self.access = access
        self.policy = object()

    def allows(self, action, resource, kind):
        return kind == "queue" and (self.grants is None or (action, resource) in self.grants)


class Client:
    def __init__(self, node, queues, *, has_users=True):
        users = LocalUsers("broker", node.clock)
        self.queues = queues
        self.caller = FakePrincipal(users.access)
        self.pipeline = new_pipeline(authenticator=Authenticator(users.access, users.logins) if has_users else None)
        self.handler = SqsHandler(self.pipeline, FixedUser(self.caller), node, queues, "http://")
        self.actions = {operation.name: action for operation, action in self.handler._actions.items()}

    async def call(self, action, region="us-east-1", **document):
        credential = f"AWS4-HMAC-SHA256 Credential=key/20260101/{region}/sqs/aws4_request"
        headers = Headers([("host", "sqs"), ("x-amz-target", f"AmazonSQS.{action}"), ("authorization", credential)])
        response = await self.handler(Request("POST", "/", headers, json.dumps(document).encode(), "1.1"))
        return response.status, json.loads(response.body)

    async def query(self, action, parameters, path="/"):
        body = urlencode({"Action": action, **parameters}).encode()
        return await self.handler(Request("POST", path, Headers([("host", "sqs")]), body, "1.1"))


@asynccontextmanager
async def connected():
    async with LocalBroker.running() as broker, serving(broker) as queues:
        yield Client(broker.node, queues)


def test_a_long_poll_whose_grant_is_revoked_leaves_the_message():
    async def main():
        async with connected() as client:
            poll = asyncio.create_task(client.call("ReceiveMessage", QueueUrl="/0/jobs", WaitTimeSeconds=20))
            await asyncio.sleep(1)
            client.caller.grants = {("write", "jobs")}
            await client.call("SendMessage", QueueUrl="/0/jobs", MessageBody="a")
            assert (await poll)[0] == 403
            client.caller.grants = None
            _, received = await client.call("ReceiveMessage", QueueUrl="/0/jobs", AttributeNames=["All"])
            assert received["Messages"][0]["Attributes"]["ApproximateReceiveCount"] == "1"

    run_simulated(main)


def test_a_visibility_change_of_a_deleted_message_has_another_code_in_a_batch():
    async def main():
        async with connected() as client:
            call = partial(client.call, QueueUrl="/0/jobs")
            await call("SendMessage", MessageBody="a")
            receipt = {"ReceiptHandle": (await call("ReceiveMessage"))[1]["Messages"][0]["ReceiptHandle"]}
            await call("DeleteMessage", **receipt)
            change = receipt | {"VisibilityTimeout": 0}
            assert "InvalidParameterValue" in (await call("ChangeMessageVisibility", **change))[1]["__type"]
            _, batch = await call("ChangeMessageVisibilityBatch", Entries=[change | {"Id": "0"}])
            assert [each["Code"] for each in batch["Failed"]] == ["ReceiptHandleIsInvalid"]

    run_simulated(main)


def test_a_queue_policy_with_a_denial_is_rejected():
    async def main():
        async with connected() as client:
            for effect, status in ("Allow", 200), ("Deny", 400):
                policy = {"Policy": json.dumps({"Statement": [{"Effect": effect}]})}
                assert (await client.call("CreateQueue", QueueName=effect, Attributes=policy))[0] == status
                assert (await client.call("SetQueueAttributes", QueueUrl="/0/jobs", Attributes=policy))[0] == status

    run_simulated(main)


def test_a_queue_policy_may_require_tls():
    async def main():
        async with connected() as client:
            for value, status in (("false", 200), ("False", 200), (False, 200), ([False], 200), ("True", 400)):
                denial = {"Effect": "Deny", "Condition": {"Bool": {"aws:SecureTransport": value}}}
                policy = {"Policy": json.dumps({"Statement": denial})}
                assert (await client.call("SetQueueAttributes", QueueUrl="/0/jobs", Attributes=policy))[0] == status
            assert denial_warnings(await client.queues.list_queues()) == []

    run_simulated(main)


def test_a_stored_denial_is_reported_and_can_be_declared_again():
    async def main():
        async with LocalBroker.running() as broker, serving(broker) as queues:
            policy = {"Policy": json.dumps({"Statement": [{"Effect": "Deny"}]})}
            for has_users in False, True:
                client = Client(broker.node, queues, has_users=has_users)
                assert (await client.call("CreateQueue", QueueName="a", Attributes=policy))[0] == 200
                assert (await client.call("SetQueueAttributes", QueueUrl="/0/a", Attributes=policy))[0] == 200
            assert "queue policy of a has no effect" in denial_warnings(await queues.list_queues())[0]

    run_simulated(main)


def test_attribute_digest_matches_aws():
    assert attributes_md5([("timestamp", "Number", b"1493147359900")]) == "235c5c510d26fb653d073faed50ae77c"


def test_query_batch_is_received_as_xml():
    async def main():
        async with connected() as client:
            entry = "SendMessageBatchRequestEntry.1."
            fields = {"Id": "a", "MessageBody": '"\r', "MessageAttribute.1.Name": "n"}
            fields |= {"MessageAttribute.1.Value.DataType": "Binary", "MessageAttribute.1.Value.BinaryValue": "AA=="}
            sent = await client.query("SendMessageBatch", {entry + k: v for k, v in fields.items()}, "/0/jobs")
            assert b"<SendMessageBatchResultEntry><Id>a</Id>" in sent.body
            received = await client.query("ReceiveMessage", {"MessageAttributeName.1": "All"}, "/0/jobs")
            assert b"<body>&quot;&#xd;</body>" in received.body.lower()
            assert b"<Name>n</Name><Value><BinaryValue>AA==</BinaryValue>" in received.body

    run_simulated(main)


def test_binary_body_of_a_grpc_client_is_base64():
    async def main():
        async with connected() as client:
            await client.queues.send("jobs", [KafkaRecord(None, b"\xff", 1)], [])
            assert (await client.call("ReceiveMessage", QueueUrl="jobs"))[1]["Messages"][0]["Body"] == "/w=="

    run_simulated(main)


def test_a_longer_retention_period_applies_to_existing_messages():
    async def main():
        async with connected() as client:
            attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "MessageRetentionPeriod": "60"}
            await client.call("CreateQueue", QueueName="q.fifo", Attributes=attributes)
            for body in "ab":
                await client.call("SendMessage", QueueUrl="q.fifo", MessageBody=body, MessageGroupId="g")
            await client.call("SetQueueAttributes", QueueUrl="q.fifo", Attributes={"MessageRetentionPeriod": "120"})
            for expected in (2, 0):
                await asyncio.sleep(70)
                assert len((await client.queues.get_queue("q.fifo")).live) == expected

    run_simulated(main)


def test_fifo_dead_letter_has_its_message_id_as_deduplication_id():
    async def main():
        async with connected() as client:
            await client.call("CreateQueue", QueueName="dead.fifo", Attributes={"FifoQueue": "true"})
            policy = {"deadLetterTargetArn": "arn:aws:sqs:us-east-1:000000000000:dead.fifo", "maxReceiveCount": 1}
            attributes = {"FifoQueue": "true", "VisibilityTimeout": "1", "RedrivePolicy": json.dumps(policy)}
            await client.call("CreateQueue", QueueName="q.fifo", Attributes=attributes)
            fields = {"MessageBody": "x", "MessageGroupId": "g", "MessageDeduplicationId": "d"}
            _, sent = await client.call("SendMessage", QueueUrl="q.fifo", **fields)
            for queue, expected in (("q.fifo", "d"), ("dead.fifo", sent["MessageId"])):
                _, got = await client.call("ReceiveMessage", QueueUrl=queue, AttributeNames=["All"], WaitTimeSeconds=20)
                assert got["Messages"][0]["Attributes"]["MessageDeduplicationId"] == expected

    run_simulated(main)


def test_move_task_stays_within_the_grants_of_its_creator():
    async def main():
        async with connected() as client:
            await client.call("CreateQueue", QueueName="dead")
            dead, jobs = (f"arn:aws:sqs:us-east-1:000000000000:{name}" for name in ("dead", "jobs"))
            policy = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": dead, "maxReceiveCount": 1})}
            await client.call("CreateQueue", QueueName="other", Attributes=policy)
            await client.call("SendMessage", QueueUrl="other", MessageBody="x")
            await client.call("ReceiveMessage", QueueUrl="other", VisibilityTimeout=1)
            await asyncio.sleep(10)
            await client.call("SetQueueAttributes", QueueUrl="other", Attributes={"RedrivePolicy": ""})
            await client.call("SetQueueAttributes", QueueUrl="jobs", Attributes=policy)
            limited = {("admin", "dead"), ("write", "jobs")}
            client.caller.grants = limited
            assert (await client.call("StartMessageMoveTask", SourceArn=dead, DestinationArn=jobs))[0] == 403
            for grants, failure, count in ((limited, "AccessDenied", 0), (None, "", 1)):
                client.caller.grants = grants
                assert (await client.call("StartMessageMoveTask", SourceArn=dead))[0] == 200
                await asyncio.sleep(10)
                assert (await client.queues.get_queue("dead")).record.move_tasks[0].failure == failure
                assert len((await client.queues.get_queue("other")).live) == count

    run_simulated(main)


def test_grants_apply_per_queue():
    async def main():
        async with connected() as client:
            await client.call("CreateQueue", QueueName="secret")
            client.caller.grants = {("write", "jobs"), ("admin", "jobs")}
            assert (await client.call("SendMessage", QueueUrl="jobs", MessageBody="x"))[0] == 200
            assert (await client.call("ListQueues"))[1] == {"QueueUrls": ["http://sqs/000000000000/jobs"]}
            arn = "arn:aws:sqs:us-east-1:000000000000:secret"
            policy = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})}
            assert (await client.call("SetQueueAttributes", QueueUrl="jobs", Attributes=policy))[0] == 403
            known = {
                "queue_url": ("QueueUrl", "secret"),
                "queue_name": ("QueueName", "secret"),
                "source_arn": ("SourceArn", arn),
            }
            for action, operation in client.actions.items():
                if document := dict(known[each] for each in operation.input_type.__struct_fields__ if each in known):
                    if "entries" in operation.input_type.__struct_fields__:
                        document["Entries"] = [{"Id": "a"}]
                    assert (await client.call(action, **document))[0] == 403, action

    run_simulated(main)


def test_malformed_input_gets_client_errors():
    values = ["", "jobs", "1", "-1", "9" * 30, "\0", "{}", "All", "true", "arn:aws:sqs:::jobs", "²", "0" * 64]
    parts = ["Attribute", "Name", "Value", "1", "2", "Tag", "Key", "Id", "DataType", "MessageAttribute", "Entries"]
    names = ["Policy", "RedrivePolicy", "VisibilityTimeout", "FifoQueue", "Id", "DataType", "ReceiptHandle"]

    async def main():
        rng = random.Random(1)
        async with connected() as client:
            assert len(client.handler.operations) == 23
            for action, operation in [*client.actions.items()] * 20:
                await client.call("CreateQueue", QueueName="jobs")
                fields = operation.input_type.__struct_encode_fields__
                text = rng.choice(values)
                base = {"QueueUrl": "jobs"} if "QueueUrl" in fields else {}
                value = rng.choice([text, text, 1, -1, 1 << 70, [text], {rng.choice(names): text}, [{"Id": text}]])
                assert (await client.call(action, **base | {rng.choice(fields): value}))[0] < 500
                form = {".".join(rng.choices(parts + list(fields), k=rng.randint(1, 4))): text for _ in range(2)}
                assert (await client.query(action, base | form)).status < 500

    run_simulated(main)


def test_metrics_count_requests_and_errors_by_operation():
    async def main():
        async with connected() as client:
            await client.call("SendMessage", QueueUrl="jobs", MessageBody="a")
            await client.query("SendMessage", {"MessageBody": "a"}, "/0/missing")
            await client.call("Invented")
            aliases = metric_aliases(client.handler.protocol)
            samples = [sample for alias in aliases for family in alias.collect() for sample in family.samples]
            counts = {
                tuple(each.labels.values()): each.value for each in samples if each.name.endswith(("_count", "_total"))
            }
            assert counts == {
                ("SendMessage",): 2,
                ("unknown",): 1,
                ("SendMessage", "QueueDoesNotExist"): 1,
                ("unknown", "InvalidAction"): 1,
            }

    run_simulated(main)


def test_a_repeated_receive_attempt_returns_the_same_messages_until_they_change():
    async def main():
        async with connected() as client:
            attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "VisibilityTimeout": "5"}
            await client.call("CreateQueue", QueueName="q.fifo", Attributes=attributes)
            for body in "ab":
                await client.call("SendMessage", QueueUrl="q.fifo", MessageBody=body, MessageGroupId="g")
            call = partial(client.call, QueueUrl="q.fifo")

            async def receive(attempt_id):
                _, response = await call("ReceiveMessage", ReceiveRequestAttemptId=attempt_id)
                return [(each["Body"], each["ReceiptHandle"]) for each in response.get("Messages", [])]

            [(_, receipt)] = await receive("same")
            for _ in range(3):  # Each repetition restarts the visibility timeout.
                await asyncio.sleep(3)
                assert (await receive("same"), await receive("other")) == ([("a", receipt)], [])
            await call("ChangeMessageVisibility", ReceiptHandle=receipt, VisibilityTimeout=60)
            assert await receive("same") == []
            await call("DeleteMessage", ReceiptHandle=receipt)
            assert [body for body, _ in await receive("same")] == ["b"]

    run_simulated(main)


def test_grpc_sends_use_the_delay_and_deduplication_of_the_queue():
    async def main():
        async with LocalBroker.running() as broker, serving(broker) as queues:
            client = Client(broker.node, queues)
            servicer = QueueServicer(queues, broker.node)
            attributes = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "DelaySeconds": "60"}
            await client.call(
                "CreateQueue", QueueName="q.fifo", Attributes=attributes | {"DeduplicationScope": "messageGroup"}
            )
            await client.call("SendMessage", QueueUrl="q.fifo", MessageBody="same", MessageGroupId="a")
            messages = [pb.OutgoingMessage(body=b"same", group=group) for group in "abb"]
            messages.append(pb.OutgoingMessage(body=b"same", group="c", deduplication_id="explicit"))
            ids = (
                await servicer.Send(
                    pb.SendRequest(queue="q.fifo", messages=messages), SimpleNamespace(invocation_metadata=tuple)
                )
            ).ids
            assert ids[0] < ids[1] == ids[2] < ids[3]
            statistics = (await queues.get_queue("q.fifo")).statistics(0)
            assert (statistics.ready, statistics.delayed, statistics.behind) == (0, 3, 0)

    run_simulated(main)


def test_requests_are_described_to_the_pipeline():
    async def main():
        async with connected() as client:
            recorder = Recorder(client.pipeline)
            await client.call("CreateQueue", QueueName="new")
            await client.query("SendMessage", {"MessageBody": "a"}, "/0/missing")
            await client.call("DeleteMessageBatch", QueueUrl="/0/jobs", Entries=[{"Id": "a", "ReceiptHandle": "x"}])
            await client.call("DeleteMessageBatch", QueueUrl="/0/jobs")
            for _ in range(2):
                await client.call("PurgeQueue", QueueUrl="/0/new")
            await client.query("Invented", {})
            poll = asyncio.create_task(client.call("ReceiveMessage", QueueUrl="/0/jobs", WaitTimeSeconds=20))
            await asyncio.sleep(1)
            poll.cancel()
            await asyncio.wait([poll])
            client.caller.grants = set()
            await client.call("GetQueueUrl", QueueName="jobs")
            assert recorder.summary() == [
                ("CreateQueue", ["new"], "ok", ""),
                ("SendMessage", ["missing"], "rejected", "QueueDoesNotExist"),
                ("DeleteMessageBatch", ["jobs"], "partial", "ReceiptHandleIsInvalid"),
                ("DeleteMessageBatch", ["jobs"], "rejected", "EmptyBatchRequest"),
                ("PurgeQueue", ["new"], "ok", ""),
                ("PurgeQueue", ["new"], "rejected", "PurgeQueueInProgress"),
                ("unknown", ["Invented"], "rejected", "InvalidAction"),
                ("ReceiveMessage", ["jobs"], "cancelled", ""),
                ("GetQueueUrl", ["jobs"], "denied", "AccessDeniedException"),
            ]
            assert [each.operation.name for each in recorder.requests if each.is_long_poll] == ["ReceiveMessage"]
            assert recorder.requests[1].operation.span_name == "SQS.SendMessage"

    run_simulated(main)
