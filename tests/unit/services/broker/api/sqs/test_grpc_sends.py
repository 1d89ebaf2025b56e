"""Messages that the gRPC API sends with the rules of SendMessage."""

from types import SimpleNamespace

import pytest

from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from services.broker.api.grpc.queues import QueueServicer
from tests.unit.services.broker.api.sqs.test_handler import Client
from tests.unit.services.broker.local_broker import LocalBroker, run_simulated
from tests.unit.services.broker.queues.test_service import serving


@pytest.mark.parametrize(
    ("name", "attributes", "count"),
    [
        ("q", {}, 3),
        ("q.fifo", {"FifoQueue": "true"}, 3),
        ("q.fifo", {"FifoQueue": "true", "ContentBasedDeduplication": "true"}, 1),
    ],
)
def test_groups_and_deduplication_depend_on_the_queue_type(name, attributes, count):
    async def main():
        async with LocalBroker.running() as broker, serving(broker) as queues:
            client = Client(broker.node, queues)
            servicer = QueueServicer(queues, broker.node)
            await client.call("CreateQueue", QueueName=name, Attributes=attributes)
            messages = [pb.OutgoingMessage(body=b"same", group="g", deduplication_id=each) for each in "abcc"]
            await servicer.Send(
                pb.SendRequest(queue=name, messages=messages, sqs_rules=True),
                SimpleNamespace(invocation_metadata=tuple),
            )
            statistics = (await queues.get_queue(name)).statistics(0)
            assert (statistics.ready + statistics.behind, statistics.ready) == (count, 1 if attributes else count)
            _, received = await client.call("ReceiveMessage", QueueUrl=name, AttributeNames=["All"])
            found = received["Messages"][0]["Attributes"]
            assert (found["MessageGroupId"], found["SenderId"]) == ("g", "root")

    run_simulated(main)
