"""The console's call that resets a consumer group's offsets through Kafka's API."""

from contextlib import closing
from typing import Literal

from msgspec import Struct

from net.bearer import as_internal, with_token
from net.http import HttpError
from plugin.connection import create_client_net
from plugin.errors import OperatorError
from plugin.page_calls import CallContext
from runtime.real import SystemClock
from services.broker.errors import ErrorCode
from services.broker.operations.call_parameters import Name, OptionalNumber, PartitionNumber
from services.broker.operations.client import BrokerClient
from services.broker.operations.groups import choose_offsets, commit_offsets
from services.broker.wire.client import BrokerResponseError, NoResponseError

_STATUSES: dict[int, int] = {
    ErrorCode.GROUP_AUTHORIZATION_FAILED: 403,
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: 403,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: 404,
    ErrorCode.INVALID_TOPIC_EXCEPTION: 400,
    ErrorCode.UNKNOWN_MEMBER_ID: 409,
}


class ResetOffsets(Struct, forbid_unknown_fields=True):
    """A reset of a group's offsets in one partition of a topic, or in all of them."""

    group: str
    topic: Name
    to: Literal["earliest", "latest", "offset"]
    offset: OptionalNumber = ""
    partition: PartitionNumber | None = None


async def _connect(context: CallContext) -> BrokerClient:
    nodes = await context.api.ready_node_first()
    if not nodes:
        raise HttpError(503, "no process of broker is running")
    net = as_internal(create_client_net(nodes[0].client_certificate or ()))
    addresses = [node.address("client") for node in nodes]
    return BrokerClient(with_token(net, context.token), SystemClock(), addresses)


async def reset_offsets(context: CallContext, asked: ResetOffsets) -> None:
    """Commits the new offsets with the caller's credentials. The broker rejects this while the group has members."""
    if asked.to == "offset" and not asked.offset:
        raise HttpError(400, "enter the new offset")
    with closing(await _connect(context)) as client:
        try:
            to = asked.offset if asked.to == "offset" else asked.to
            offsets = await choose_offsets(client, asked.topic, to, asked.partition)
            if not offsets:
                raise HttpError(404, f"topic {asked.topic} has no partition {asked.partition}")
            await commit_offsets(client, asked.group, asked.topic, offsets)
        except OperatorError as error:
            raise HttpError(400, str(error)) from error
        except BrokerResponseError as error:
            raise HttpError(_STATUSES.get(error.code, 502), str(error)) from error
        except NoResponseError as error:
            raise HttpError(503, str(error)) from error
