"""The codec of a Kafka connection.

As in Kafka, a connection's requests are handled sequentially, so a client can rely on the effects of its earlier
requests. Only Produce requests overlap, because each waits for a quorum to sync: the next one starts once the previous
one's records have their position in the log.
"""

import logging

from cluster.pipeline import DENIED, REJECTED
from cluster.stream.codec import ClientConnection, Codec, Result
from services.broker.api.client_requests import KafkaClientRequest, KafkaOperations
from services.broker.api.dispatch import PRODUCE, REQUEST_HEADER, Client, Dispatcher, UnsupportedVersion, read_client_id
from services.broker.api.frames import FrameReader, with_length
from services.broker.api.outcomes import outcome_of_response
from services.broker.api.route import UnackedRequestError
from services.broker.errors import ErrorCode
from services.broker.groups.coordinator import CLIENT_ID_CHARACTERS_MAX
from services.broker.wire.codec import MalformedMessage
from services.broker.wire.messages.connection import SaslAuthenticateRequest
from services.broker.wire.messages.groups import ConsumerGroupHeartbeatRequest, HeartbeatRequest, JoinGroupRequest

log = logging.getLogger(__name__)

SASL_AUTHENTICATE = SaslAuthenticateRequest.api.key
MEMBER_APIS = frozenset(kind.api.key for kind in (JoinGroupRequest, HeartbeatRequest, ConsumerGroupHeartbeatRequest))


class KafkaCodec(Codec[KafkaClientRequest]):
    """Passes a connection's requests to the dispatcher, if the state of its login allows them."""

    def __init__(
        self, reader: FrameReader, operations: KafkaOperations, dispatcher: Dispatcher, client: Client, peer: str
    ) -> None:
        self.reader = reader
        self._operations = operations
        self._dispatcher = dispatcher
        self._client = client
        self._session = client.session
        self._peer = peer
        self.member_request: KafkaClientRequest | None = None
        """The last request that a group's member has sent on this connection."""

    def _api_key(self, frame: memoryview) -> int:
        if self._session is not None and self._session.expects_token:
            return SASL_AUTHENTICATE
        return frame[0] << 8 | frame[1]  # The first field of the header, a big-endian 16-bit integer.

    def describe(self, frame: memoryview) -> KafkaClientRequest:
        key = self._api_key(frame)
        request = KafkaClientRequest(self._operations, key, self._peer)
        if key in MEMBER_APIS:
            self.member_request = request
        if self._session is not None:
            self._session.start_request(request, key)
        return request

    def may_overlap(self, frame: memoryview) -> bool:
        return self._api_key(frame) == PRODUCE

    async def serve(self, frame: memoryview, request: KafkaClientRequest) -> Result:
        session = self._session
        if session is not None:
            if session.expects_token:
                request.admit()
                exchanged = await session.exchange(bytes(frame))
                request.record_response(exchanged, 0)
                return None if exchanged.error_code else with_length([exchanged.auth_bytes])
            if len(frame) < REQUEST_HEADER.size:
                raise MalformedMessage(f"a frame of {len(frame)} bytes")
            api_key = frame[0] << 8 | frame[1]  # `_api_key`, inlined.
            if not session.admits(api_key):
                if request.operation is self._operations.unknown:
                    # The frame may be a misplaced SASL token, whose next bytes can belong to a password.
                    request.add_resource(f"API {api_key}")
                request.outcome = DENIED
                return None
        return await self._dispatcher.dispatch(frame, request, self._client)

    def record_cancellation(self, frame: memoryview, request: KafkaClientRequest) -> None:
        read_client_id(request, frame)

    def record_error(self, request: KafkaClientRequest, error: BaseException) -> None:
        if isinstance(error, UnackedRequestError):
            request.record_response(error.response, 0)
        elif isinstance(error, MalformedMessage):
            self._log_malformed(request, error)
            code = ErrorCode.UNSUPPORTED_VERSION if isinstance(error, UnsupportedVersion) else ErrorCode.INVALID_REQUEST
            request.outcome = REJECTED
            request.set_error(code.name, str(error))
        else:
            super().record_error(request, error)

    def _log_malformed(self, request: KafkaClientRequest, error: MalformedMessage) -> None:
        details = {
            "client": self._client.host,
            "client_id": request.client_id[:CLIENT_ID_CHARACTERS_MAX],
            "api": request.operation.name,
            "reason": str(error),
        }
        log.warning("malformed request", extra=details)

    def close_after_error(self, connection: ClientConnection, error: BaseException) -> None:
        if isinstance(error, UnackedRequestError):
            _, code, _ = outcome_of_response(error.response, 0)
            log.info("closing the connection to report an error to an acks=0 producer", extra={"reason": code})
            connection.close()
        elif isinstance(error, MalformedMessage):  # It is logged with its request.
            connection.abort()
        else:
            super().close_after_error(connection, error)

    def close(self) -> None:
        if self._session is not None:
            self._session.close()
