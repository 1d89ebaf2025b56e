"""A Kafka protocol listener."""

from collections.abc import Iterable
from functools import partial
from typing import cast

from cluster.stream.codec import ClientConnection
from cluster.stream.codec_port import CodecPort
from net.http.address import join_address
from runtime import Net
from services.broker.api.client_requests import KafkaOperations
from services.broker.api.connection import KafkaCodec
from services.broker.api.dispatch import Client, Dispatcher
from services.broker.api.frames import FrameReader
from services.broker.api.published_address import address_for_client
from services.broker.api.route import ApiRoute, FaultWrapper, SessionFactory


class KafkaPort(CodecPort):
    """A port that gives each connection a `KafkaCodec`."""

    def __init__(
        self,
        net: Net,
        address: str,
        name: str,
        routes: Iterable[ApiRoute],
        operations: KafkaOperations,
        *,
        frame_max: int,
        idle_s_max: float,
        connections_max: int,
        new_session: SessionFactory | None = None,
        published_address_file: str = "",
        with_faults: FaultWrapper = lambda handler, _: handler,
    ) -> None:
        """Creates a listener. `frame_max` is the maximum request size in bytes. Without `new_session`, every client has
        full access. `with_faults` wraps the handlers that are used while the pipeline has a fault injector.
        """
        super().__init__(
            net, address, operations.unknown, self._new_codec, idle_s_max=idle_s_max, connections_max=connections_max
        )
        self.operations = operations
        self.dispatcher = Dispatcher(routes, name, operations.pipeline, with_faults)
        self._frame_max = frame_max
        self._new_session = new_session
        self._published_address_file = published_address_file

    def member_client_ids(self) -> set[str]:
        """Returns the client IDs of the groups' members that are connected."""
        requests = (cast("KafkaCodec", connection.codec).member_request for connection in self.connections)
        return {request.client_id for request in requests if request is not None}

    def _new_codec(self, connection: ClientConnection) -> KafkaCodec:
        reader = FrameReader(self._frame_max)
        own_address = None
        if file := self._published_address_file:
            local = connection.transport.get_extra_info("sockname")
            if local:
                own_address = partial(address_for_client, file, connection.host, join_address(*local[:2]))
        session = None if self._new_session is None else self._new_session(connection, reader)
        client = Client(connection.host, id(connection), session, own_address)
        return KafkaCodec(reader, self.operations, self.dispatcher, client, connection.peer)
