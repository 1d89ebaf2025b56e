"""The gRPC and JSON API, `orrery.notifications.v1.Notifications`. Responses omit the secrets of endpoints."""

from typing import Any

import grpc
import grpc.aio

from cluster.aws.protocols import AwsError
from cluster.aws.regions import from_grpc
from cluster.pb.orrery.notifications.v1 import notifications_pb2 as pb
from cluster.replica import CommandRefused, Overloaded, ReplicaError
from net.http.url import split_credentials
from net.rpc.servicers import Behavior, Unary, add_servicer
from services.notifications.api.call import PAGE_ITEMS_MAX
from services.notifications.sns.attributes import parse_attributes
from services.notifications.sns.records import Topic
from services.notifications.sns.state import SnsState
from services.notifications.sns.store import TopicStore

ATTRIBUTES_MAX = 1000
"""More than the parameters of an SNS request can hold."""

RUNNING_BYTES_MAX = 64 << 20
CALL_BYTES = 4096


class NotificationsApi:
    """Converts between protobuf messages and the operations of the store."""

    def __init__(self, store: TopicStore, server: grpc.aio.Server) -> None:
        self._store = store
        self._running_bytes = 0
        add_servicer(server, pb.DESCRIPTOR.services_by_name["Notifications"], self, self._admit)

    def _admit(self, method: Unary) -> Behavior:
        """Limits the size of the running calls, which can wait for a filter policy, and converts their errors."""

        async def call(request: Any, context: Any) -> object:
            size = CALL_BYTES + (context.request_bytes or request.ByteSize())
            self._running_bytes += size
            try:
                if self._running_bytes > RUNNING_BYTES_MAX:
                    raise Overloaded("too many calls are running")
                if isinstance(request, pb.PublishRequest):
                    request.topic = from_grpc(request.topic, context)
                return await method(request)
            except (ValueError, AwsError) as error:
                return await context.abort(grpc.StatusCode.INVALID_ARGUMENT, str(error))
            except CommandRefused as error:
                return await context.abort(grpc.StatusCode.NOT_FOUND, error.message)
            except ReplicaError as error:
                return await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
            finally:
                self._running_bytes -= size

        return call

    async def list_topics(self, request: pb.ListTopicsRequest) -> pb.ListTopicsResponse:
        state = await self._store.read_for_listing()
        limit = min(request.limit or PAGE_ITEMS_MAX, PAGE_ITEMS_MAX)
        names = sorted(name for name in state.topics if name.startswith(request.prefix) and name >= request.page_token)
        topics = [_topic_message(state, state.topics[name]) for name in names[:limit]]
        return pb.ListTopicsResponse(topics=topics, next_page_token="".join(names[limit : limit + 1]))

    async def get_topic(self, request: pb.GetTopicRequest) -> pb.Topic:
        state = await self._store.shard.read()
        topic = self._store.require_topic(state, request.name)
        message = _topic_message(state, topic)
        for subscription in state.by_topic[topic.name].values():
            backlog = state.backlogs[subscription.id]
            message.subscriptions.add(
                arn=subscription.arn,
                protocol=subscription.protocol,
                endpoint=split_credentials(subscription.endpoint)[0].partition("?")[0],
                confirmed=subscription.state == "confirmed",
                pending=backlog.pending,
                discarded=backlog.discarded,
                error=backlog.error,
            )
        return message

    async def publish(self, request: pb.PublishRequest) -> pb.PublishResponse:
        if len(request.attributes) > ATTRIBUTES_MAX:
            raise ValueError(f"a message can have at most {ATTRIBUTES_MAX} attributes")
        attributes = {name: {"DataType": "String", "StringValue": text} for name, text in request.attributes.items()}
        message = self._store.new_message(
            request.message,
            subject=request.subject,
            attributes=parse_attributes(dict(sorted(attributes.items()))),
            group=request.group,
            deduplication_id=request.deduplication_id if request.topic.endswith(".fifo") else "",
        )
        (receipt,) = await self._store.publish(request.topic, [message])
        return pb.PublishResponse(message_id=receipt.message_id)


def _topic_message(state: SnsState, topic: Topic) -> pb.Topic:
    ids = state.by_topic[topic.name]
    pending = sum(state.backlogs[subscription_id].pending for subscription_id in ids)
    return pb.Topic(name=topic.name, arn=topic.arn, fifo=topic.is_fifo, subscription_count=len(ids), pending=pending)
