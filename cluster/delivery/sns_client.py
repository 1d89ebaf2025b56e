"""The gRPC client of the notifications service. It is imported on first use, because that service is optional."""

from collections.abc import Sequence

import grpc
import grpc.aio

from cluster.aws.regions import to_grpc
from cluster.delivery.targets import SnsTarget
from cluster.pb.orrery.notifications.v1 import notifications_pb2 as pb
from cluster.pb.orrery.notifications.v1.notifications_pb2_grpc import NotificationsStub


class SnsClient:
    """Looks up SNS topics and publishes to them. The methods raise AioRpcError."""

    def __init__(self, channel: grpc.aio.Channel) -> None:
        self._channel = channel
        self._stub = NotificationsStub(channel)

    async def has_topic(self, name: str) -> bool:
        try:
            # The channel may not have the address of a node that has just joined.
            await self._stub.GetTopic(pb.GetTopicRequest(name=name), wait_for_ready=True)
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.NOT_FOUND:
                return False
            raise
        return True

    async def publish(
        self, target: SnsTarget, message: str, deduplication_id: str, attributes: Sequence[tuple[str, str]]
    ) -> None:
        topic, metadata = to_grpc(target.name)
        request = pb.PublishRequest(
            topic=topic,
            message=message,
            subject=target.subject,
            group=target.message_group,
            deduplication_id=deduplication_id,
            attributes=dict(attributes),
        )
        await self._stub.Publish(request, metadata=metadata)

    async def close(self) -> None:
        await self._channel.close()
