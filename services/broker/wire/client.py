"""A low-level Kafka client that sends protocol messages."""

import asyncio
import struct
from collections.abc import Iterable
from typing import cast

from net.bearer import INTERNAL_CLIENT, is_internal, token_of
from net.http.address import split_address
from runtime import Net
from services.broker.errors import ErrorCode
from services.broker.wire.codec import KafkaRequest, MessageT, MessageWriter, decode, encode
from services.broker.wire.messages.cluster import MetadataRequest, MetadataResponse
from services.broker.wire.messages.connection import (
    TOKEN_USER,
    ApiVersionsRequest,
    SaslAuthenticateRequest,
    SaslHandshakeRequest,
)
from services.broker.wire.messages.groups import FindCoordinatorRequest

CLIENT_ID = "orrery"
_SIZE = struct.Struct(">i")
_HEADER = struct.Struct(">hhi")
_INT16 = struct.Struct(">h")


class NoResponseError(Exception):
    """A request got no response, so its outcome is unknown."""


class ClusterUnreachableError(NoResponseError):
    """No broker has ever responded, so the failure is unlikely to be a transient leader election."""


class BrokerResponseError(Exception):
    """A broker responded with an error."""

    def __init__(self, code: int, message: str | None = None) -> None:
        name = ErrorCode(code).name if code in ErrorCode.__members__.values() else f"error {code}"
        super().__init__(f"the broker returned {name}" + (f": {message}" if message else ""))
        self.code = code


class KafkaClient:
    """A client with one connection per broker. A request timeout closes the connection."""

    call_s_max = 15.0

    def __init__(self, net: Net, bootstrap: Iterable[str]) -> None:
        """Creates a client. `bootstrap` lists the `host:port` addresses of some brokers."""
        self.net = net
        self.brokers: dict[int, str] = {}
        """Broker addresses from the latest metadata, by broker ID."""
        self._bootstrap = list(bootstrap)
        self._connections: dict[str, BrokerConnection] = {}
        self._has_received_response = False

    async def call(
        self, request: KafkaRequest[MessageT], broker: int | None = None, *, within_s: float | None = None
    ) -> MessageT:
        """Sends a request to `broker`, or tries each known broker until one responds. Raises NoResponseError."""
        if broker is not None:
            if broker not in self.brokers:
                raise NoResponseError(f"broker {broker} is not known")
            return await self._call_address(self.brokers[broker], request, within_s)
        # Rotate the bootstrap addresses.
        self._bootstrap.append(self._bootstrap.pop(0))
        problems = []
        for address in dict.fromkeys([*self._bootstrap, *self.brokers.values()]):
            try:
                return await self._call_address(address, request, within_s)
            except NoResponseError as problem:
                problems.append(str(problem))
        error_type = NoResponseError if self._has_received_response else ClusterUnreachableError
        raise error_type("; ".join(problems))

    async def _call_address(self, address: str, request: KafkaRequest[MessageT], within_s: float | None) -> MessageT:
        within_s = self.call_s_max if within_s is None else within_s
        try:
            async with asyncio.timeout(within_s):
                connection = self._connections.get(address)
                if connection is None:
                    connection = self._connections[address] = await BrokerConnection.open(self.net, address)
                response = await connection.call(request)
        except (OSError, TimeoutError) as error:
            failed_connection = self._connections.pop(address, None)
            if failed_connection is not None:
                failed_connection.close()
            reason = str(error) or f"no response within {within_s:g} s"
            raise NoResponseError(f"{address}: {reason}") from error
        self._has_received_response = True
        return response

    async def topic_metadata(self, names: Iterable[str] | None = None) -> list[MetadataResponse.Topic]:
        """Returns metadata for the named topics, or for all. Raises NoResponseError, and BrokerResponseError for a
        missing topic.
        """
        topics = None if names is None else [MetadataRequest.Topic(name=name) for name in names]
        response = await self.call(MetadataRequest(topics, allow_auto_topic_creation=False))
        self.brokers = {broker.node_id: f"{broker.host}:{broker.port}" for broker in response.brokers}
        for topic in response.topics:
            self.raise_for_error(topic.error_code, topic.name)
        return response.topics

    async def find_coordinator(self, name: str) -> int:
        """Returns the coordinator of a group or transactional ID. Raises NoResponseError and BrokerResponseError."""
        response = await self.call(FindCoordinatorRequest(coordinator_keys=[name]))
        (coordinator,) = response.coordinators
        self.raise_for_error(coordinator.error_code, coordinator.error_message)
        self.brokers[coordinator.node_id] = f"{coordinator.host}:{coordinator.port}"
        return coordinator.node_id

    def raise_for_error(self, code: int, message: str | None = None) -> None:
        """Raises BrokerResponseError for a non-zero error code."""
        if code:
            raise BrokerResponseError(code, message)

    def close(self) -> None:
        for connection in self._connections.values():
            connection.close()


class BrokerConnection(asyncio.Protocol):
    """A connection that pipelines requests and matches responses by correlation ID. Use `open`."""

    def __init__(self) -> None:
        self._transport: asyncio.Transport | None = None
        self._received = bytearray()
        self._waiting: dict[int, asyncio.Future[bytes]] = {}
        """The futures of pending responses, by correlation ID."""
        self._client_id = CLIENT_ID.encode()
        self._correlation_id = 0
        """The correlation ID of the last request."""
        self._close_reason: Exception | None = None
        """The reason why the connection closed, or None until it closes."""

    @staticmethod
    async def open(net: Net, address: str) -> "BrokerConnection":
        """Connects to `host:port`, and logs in if `net` has a token. Raises OSError and BrokerResponseError."""
        _, protocol = await net.connect(BrokerConnection, *split_address(address))
        connection = cast("BrokerConnection", protocol)
        if is_internal(net):
            connection._client_id = INTERNAL_CLIENT.encode()
        if token := token_of(net):
            try:
                await connection.log_in(TOKEN_USER, token)
            except BaseException:
                connection.close()
                raise
        return connection

    async def log_in(self, name: str, password: str) -> None:
        """Logs in with SASL PLAIN, unless the broker has no users. Raises ConnectionError and BrokerResponseError."""
        versions = await self.call(ApiVersionsRequest())
        if any(api.api_key == SaslHandshakeRequest.api.key for api in versions.api_keys):
            await self.call(SaslHandshakeRequest("PLAIN"))
            response = await self.call(SaslAuthenticateRequest(f"\0{name}\0{password}".encode()))
            if response.error_code:
                raise BrokerResponseError(response.error_code, response.error_message)

    async def call(self, request: KafkaRequest[MessageT]) -> MessageT:
        """Sends a request and returns its response. Raises ConnectionError, in which case the outcome is unknown."""
        if self._transport is None or self._close_reason is not None:
            raise ConnectionError("the connection to the broker is lost") from self._close_reason
        api = request.api
        _, highest_version = api.versions
        version = api.spoken or highest_version
        is_flexible = version >= api.flexible
        self._correlation_id += 1
        writer = MessageWriter()
        writer.tail += _HEADER.pack(api.key, version, self._correlation_id)
        writer.tail += _INT16.pack(len(self._client_id)) + self._client_id
        if is_flexible:
            writer.tail += b"\0"  # A flexible header ends with the number of its tagged fields.
        parts = encode(request, version, writer)
        frame_bytes = sum(map(len, parts))
        self._transport.writelines([_SIZE.pack(frame_bytes), *parts])
        future = asyncio.get_running_loop().create_future()
        self._waiting[self._correlation_id] = future
        data = memoryview(await future)
        header_bytes = 5 if is_flexible else 4  # The correlation ID, and the number of tagged fields.
        return cast("MessageT", decode(request.response, data[header_bytes:], version))

    def close(self) -> None:
        """Closes the connection. Pending calls raise ConnectionError."""
        if self._transport is not None:
            self._transport.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        self._close_reason = exc or ConnectionResetError("the broker closed the connection")
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(ConnectionError(str(self._close_reason)))
        self._waiting.clear()

    def data_received(self, data: bytes) -> None:
        self._received += data
        while len(self._received) >= _SIZE.size:
            (size,) = _SIZE.unpack_from(self._received)
            if len(self._received) < _SIZE.size + size:
                return
            frame = bytes(self._received[_SIZE.size : _SIZE.size + size])
            del self._received[: _SIZE.size + size]
            (correlation_id,) = _SIZE.unpack_from(frame)
            future = self._waiting.pop(correlation_id, None)
            if future is not None and not future.done():
                future.set_result(frame)
