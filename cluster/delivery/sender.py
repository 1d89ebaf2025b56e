"""Makes single delivery attempts to webhooks, queues, topics and SNS topics."""

import asyncio
import hashlib
import hmac
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import ip_network
from typing import TYPE_CHECKING, NamedTuple, Self
from urllib.parse import urljoin

import grpc
import grpc.aio

from cluster.aws.regions import plain_name, to_grpc
from cluster.delivery.targets import (
    ID_HEADER,
    NOTIFICATIONS,
    SIGNATURE_HEADER,
    HttpTarget,
    QueueTarget,
    SnsTarget,
    Target,
    TopicTarget,
    is_sns_topic_name,
)
from cluster.discovery.channel import BalancedChannel, balanced_channel
from cluster.discovery.polled import PolledSource
from cluster.discovery.source import EndpointSource, as_endpoint_source
from cluster.pb.orrery.broker.v1 import broker_pb2 as pb
from cluster.pb.orrery.broker.v1.broker_pb2_grpc import QueuesStub, TopicsStub
from net.http import ClientLimits, HttpClient
from net.http.body import IncompleteBody
from net.http.client_connection import KERNEL_BUFFER_BYTES_MIN
from net.http.url import Url, parse_url
from net.resilience.balancers import RoundRobin
from net.resilience.request_slots import RequestSlots
from net.security.egress_filter import EgressFilterNet, Network
from runtime import Net, Runtime
from runtime.open_files import connection_limit
from runtime.pauses import PauseDetector

if TYPE_CHECKING:
    from cluster.delivery.sns_client import SnsClient
    from cluster.presence import Presence
    from cluster.service import Process

TIMEOUT_S_MAX = 900
REDIRECTS_MAX = 5
PAUSE_REPEATS_MAX = 3
"""Limits the repetitions within one attempt, because an overloaded process can appear to be paused all the time."""
RESPONSE_BYTES_MAX = 64 * 1024
"""The number of response bytes that are read and discarded, so that the connection can be reused."""
RESPONSE_BODY_S_MAX = 1.0
ERROR_CHARACTERS_MAX = 200
DEDUPLICATION_ID_CHARACTERS_MAX = 128

_LIMITS = ClientLimits(connections_max=4096, idle_max=64, idle_s_max=4.0, reply_s_max=TIMEOUT_S_MAX)
"""`RequestSlots` limits concurrency. Idle connections are closed before the common server timeout of 5 seconds."""
_PERMANENT_CODES = (grpc.StatusCode.INVALID_ARGUMENT, grpc.StatusCode.NOT_FOUND, grpc.StatusCode.PERMISSION_DENIED)


class SqsMessage(NamedTuple):
    """A message with the parameters of SQS's SendMessage."""

    body: str
    attributes: Mapping[str, tuple[str, str | bytes]]
    """The data type, such as `String.Array` or `Binary`, and the value of each attribute."""
    group: str = ""
    """Required by a FIFO queue. A standard queue only reports it to receivers."""
    deduplication_id: str = ""
    """Required by a FIFO queue without content-based deduplication. A standard queue ignores it."""
    trace_header: str = ""
    message_id: str = ""
    """The ID by which a FIFO queue recognizes a repetition. If it is set, `deduplication_id` is only reported."""


class DeliveryFailed(Exception):
    """A delivery attempt failed, although the target may have received the message. The text contains no secrets."""

    def __init__(
        self, reason: str, *, retryable: bool, is_target_missing: bool = False, is_target_full: bool = False
    ) -> None:
        super().__init__(reason[:ERROR_CHARACTERS_MAX])
        self.retryable = retryable
        self.is_target_missing = is_target_missing
        """Whether the queue or topic does not exist."""
        self.is_target_full = is_target_full


def sign(secret: str, timestamp_s: int, message_id: str, body: bytes) -> str:
    """Returns the value of the signature header: the time, and the HMAC-SHA256 of `TIME.ID.BODY`."""
    digest = hmac.new(secret.encode(), f"{timestamp_s}.{message_id}.".encode() + body, "sha256").hexdigest()
    return f"t={timestamp_s},v1={digest}"


def duplicate_id(deduplication_id: str) -> str:
    """Returns the deduplication ID of an injected duplicate, which a queue would drop if it had the original's."""
    return f"{deduplication_id}/duplicate"


class TargetSender:
    """Sends messages to targets, and reuses its connections."""

    def __init__(
        self,
        runtime: Runtime,
        denied: Sequence[Network],
        brokers: EndpointSource | Sequence[str],
        broker_net: Net,
        ca_file: str = "",
        presence: "Presence | None" = None,
        *,
        is_colocated: bool = False,
    ) -> None:
        """Creates a sender. Webhooks use `runtime.net` except for the `denied` networks, and trust the certificates in
        `ca_file`, or the system's if it is empty. `brokers` are gRPC addresses on `broker_net`. SNS targets
        need `presence`, which finds the notifications service on the same network. `is_colocated` says that
        other services share the operating system process.
        """
        self._runtime = runtime
        self._brokers = brokers
        self._broker_net = broker_net
        self._ca_file = ca_file
        self._webhook_net = EgressFilterNet(runtime.net, denied)
        self._http_clients: dict[str, HttpClient] = {}
        # The small profile has three senders in one process, beside a listener with half of the descriptors.
        descriptors_max = connection_limit() // (6 if is_colocated else 2)
        requests_max = min(_LIMITS.connections_max, descriptors_max)
        self._slots = RequestSlots(requests_max)
        self._limits = replace(_LIMITS, total_idle_max=requests_max // 4)
        self._channel: BalancedChannel | None = None
        self._presence = presence
        self._pauses = PauseDetector()
        self._sns: SnsClient | None = None

    async def send(
        self,
        target: Target,
        message_id: str,
        body: bytes,
        timeout_s: float,
        headers: Sequence[tuple[str, str]] = (),
        deduplication_id: str = "",
        *,
        sqs_rules: bool = False,
        admit: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        """Returns once the target has accepted the message. Raises DeliveryFailed.

        `message_id` is sent as `Idempotency-Key`, and is the default of a queue's `deduplication_id`. `headers` must
        not be secret. With `sqs_rules`, a queue treats the message like one from SQS's SendMessage.
        An SNS message has only `headers` as its attributes, and no `Idempotency-Key`.

        A webhook first waits for its address and a slot, outside the timeout. `admit` is called after that wait.

        A pause of this process can cause a retryable failure, which must not use up one of the caller's attempts, so
        the request is then repeated. A longer timeout would not suffice, because the target may have disconnected.
        """
        fields = [(ID_HEADER, message_id), *headers]
        deduplication_id = deduplication_id or message_id

        async def request(timeout: asyncio.Timeout) -> None:
            if isinstance(target, HttpTarget):
                timeout.reschedule(None)  # The waits for the address and for a slot do not count.
                url = parse_url(target.url)
                await self._webhook_net.resolver.prepare(url.host)
                origin = url.scheme, url.host, url.port
                async with self._slots.hold(url, origin):
                    if admit is not None:
                        await admit()
                    timeout.reschedule(asyncio.get_running_loop().time() + timeout_s)
                    await self._call_webhook(target, message_id, body, fields, timeout)
            elif isinstance(target, SnsTarget):
                await self._sns_client().publish(target, body.decode(), _shorten_id(deduplication_id), headers)
            else:
                await self._send_to_broker(target, deduplication_id, body, fields, sqs_rules)

        for repeats in range(PAUSE_REPEATS_MAX + 1):
            with self._pauses.watch() as was_paused:
                try:
                    async with _attempt(timeout_s) as timeout:
                        await request(timeout)
                    return
                except DeliveryFailed as error:
                    if repeats == PAUSE_REPEATS_MAX or not error.retryable:
                        raise
                    if not was_paused():
                        raise

    async def has_sns_topic(self, reference: str, timeout_s: float) -> bool:
        """Returns whether an SNS topic exists, possibly in another region. Raises DeliveryFailed if that is unknown."""
        name = plain_name(reference)
        if self._presence is None or not is_sns_topic_name(name):
            return False
        async with _attempt(timeout_s):
            if await self._presence.wait_for_service(NOTIFICATIONS, NOTIFICATIONS):
                client = self._sns_client()
                return await client.has_topic(name) or await client.has_topic(reference)
            if await self._presence.is_service_absent(NOTIFICATIONS):
                return False
            raise DeliveryFailed("the notifications service or the registry is unreachable", retryable=True)

    async def send_to_sqs(self, queue: str, messages: Sequence[SqsMessage], timeout_s: float) -> None:
        """Sends messages in order, in one request, as SQS's SendMessage would. Raises DeliveryFailed.

        If a message is invalid, none is stored and the error is not retryable.
        """
        if not messages:
            return
        async with _attempt(timeout_s):
            name, metadata = to_grpc(queue)
            request = pb.SendRequest(queue=name, sqs_messages=map(_encode_sqs_message, messages))
            await QueuesStub(self._broker_channel()).Send(request, metadata=metadata)

    @classmethod
    def for_process(
        cls,
        process: "Process",
        networks_denied: Sequence[str],
        brokers: EndpointSource | Sequence[str],
        ca_file: str,
        presence: "Presence | None" = None,
    ) -> Self:
        """Returns a sender that uses the networks of a service's process."""
        denied = [*map(ip_network, networks_denied)]
        is_colocated = process.colocation is not None
        return cls(process.runtime, denied, brokers, process.cluster_net, ca_file, presence, is_colocated=is_colocated)

    async def close(self) -> None:
        for client in self._http_clients.values():
            client.close()
        if self._channel is not None:
            await self._channel.close()
        if self._sns is not None:
            await self._sns.close()

    async def _call_webhook(
        self,
        target: HttpTarget,
        message_id: str,
        body: bytes,
        public_headers: list[tuple[str, str]],
        timeout: asyncio.Timeout,
    ) -> None:
        """Sends the request and follows redirects. Returns after a 2xx response, and otherwise raises an error."""
        loop = asyncio.get_running_loop()
        url = parse_url(target.url)
        secret_headers = [*target.headers]
        if target.secret:
            signature = sign(target.secret, int(self._runtime.clock.wall_s()), message_id, body)
            secret_headers.append((SIGNATURE_HEADER, signature))
        for _ in range(REDIRECTS_MAX + 1):
            client = self._http_client(url.scheme)
            headers = [*public_headers, *secret_headers]
            response = await client.request(target.method, url, headers, body, is_idempotent=True)
            async with response:
                status = response.status
                is_accepted = 200 <= status < 300
                location = response.headers.get("location")
                deadline_s = loop.time() + RESPONSE_BODY_S_MAX
                if is_accepted and not timeout.expired():
                    if len(body) > KERNEL_BUFFER_BYTES_MIN:  # An abort would discard the part that is still unsent.
                        deadline_s = max(deadline_s, timeout.when() or 0)
                    timeout.reschedule(None)  # The target has accepted the message, however slow the body is.
                remaining = RESPONSE_BYTES_MAX
                with suppress(OSError, IncompleteBody):
                    async with asyncio.timeout_at(deadline_s):
                        while remaining > 0:
                            chunk = await response.stream.read(remaining)
                            if not chunk:
                                break
                            remaining -= len(chunk)
            if is_accepted:
                await response.finish_request(deadline_s - loop.time())
                return
            # The other redirects change the method to GET, which would drop the message.
            keeps_method = status in (307, 308) or (status in (301, 302, 303) and target.method == "GET")
            if not (keeps_method and location):
                retryable = status in (408, 429) or status >= 500
                raise DeliveryFailed(f"HTTP {status}", retryable=retryable)
            origin = url.scheme, url.host, url.port
            url = _resolve_redirect(url, location)
            if (url.scheme, url.host, url.port) != origin:
                secret_headers = []  # Credentials are only for the configured origin.
                await self._wait_for_address(url, timeout)
        raise DeliveryFailed(f"more than {REDIRECTS_MAX} redirects", retryable=False)

    async def _wait_for_address(self, url: Url, timeout: asyncio.Timeout) -> None:
        """Extends the timeout by the first lookup of a host, which can wait behind the lookups of a hanging zone."""
        loop = asyncio.get_running_loop()
        deadline_s = timeout.when()
        if deadline_s is not None and not timeout.expired():
            remaining_s = deadline_s - loop.time()
            timeout.reschedule(None)
            await self._webhook_net.resolver.prepare(url.host)
            timeout.reschedule(loop.time() + remaining_s)

    def _http_client(self, scheme: str) -> HttpClient:
        if scheme not in self._http_clients:
            try:
                tls = ssl.create_default_context(cafile=self._ca_file or None) if scheme == "https" else None
            except OSError as error:
                raise DeliveryFailed(f"cannot load the CA file {self._ca_file}: {error}", retryable=True) from error
            self._http_clients[scheme] = HttpClient(self._webhook_net, self._limits, tls=tls)
        return self._http_clients[scheme]

    def _broker_channel(self) -> BalancedChannel:
        if not self._brokers:
            raise DeliveryFailed("no broker address is configured", retryable=True)
        if self._channel is None:
            self._channel = self._open_channel(as_endpoint_source(self._brokers))
        return self._channel

    def _sns_client(self) -> "SnsClient":
        presence = self._presence
        if presence is None or not presence.member_addresses(NOTIFICATIONS, NOTIFICATIONS):
            raise DeliveryFailed("no node of the notifications service is running and reachable", retryable=True)
        if self._sns is None:
            from cluster.delivery.sns_client import SnsClient

            source = PolledSource(lambda: presence.member_addresses(NOTIFICATIONS, NOTIFICATIONS))
            self._sns = SnsClient(self._open_channel(source))
        return self._sns

    def _open_channel(self, source: EndpointSource) -> BalancedChannel:
        random = self._runtime.random
        clock = self._runtime.clock
        return balanced_channel(source, RoundRobin(random), net=self._broker_net, random=random, clock=clock)

    async def _send_to_broker(
        self,
        target: QueueTarget | TopicTarget,
        deduplication_id: str,
        body: bytes,
        headers: list[tuple[str, str]],
        sqs_rules: bool,
    ) -> None:
        channel = self._broker_channel()
        fields = [pb.Header(name=name, value=value.encode()) for name, value in headers]
        if isinstance(target, QueueTarget):
            message = pb.OutgoingMessage(
                body=body, headers=fields, group=target.message_group, deduplication_id=_shorten_id(deduplication_id)
            )
            queue, metadata = to_grpc(target.name)
            request = pb.SendRequest(queue=queue, messages=[message], sqs_rules=sqs_rules)
            await QueuesStub(channel).Send(request, metadata=metadata)
            return
        record = pb.ProduceRequest(topic=target.name, key=target.key.encode() or None, value=body, headers=fields)
        call = TopicsStub(channel).Produce(iter([record]))
        try:
            acknowledgements = [response async for response in call]
            if not acknowledgements:
                raise DeliveryFailed("the broker did not acknowledge the record", retryable=True)
        finally:
            call.cancel()


@asynccontextmanager
async def _attempt(timeout_s: float) -> AsyncIterator[asyncio.Timeout]:
    """Limits the duration of a delivery attempt, and converts its errors to DeliveryFailed."""
    timeout = asyncio.timeout(timeout_s)
    try:
        async with timeout:
            yield timeout
    except TimeoutError as error:
        reason = f"no response within {timeout_s:g} s" if timeout.expired() else "the connection timed out"
        raise DeliveryFailed(reason, retryable=True) from error
    except grpc.aio.AioRpcError as error:
        error.__traceback__ = None  # It refers to the call, which keeps the error, so it would keep the request.
        reason = f"{error.code().name}: {error.details()}"
        retryable = error.code() not in _PERMANENT_CODES
        is_missing = error.code() is grpc.StatusCode.NOT_FOUND
        is_full = error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
        raise DeliveryFailed(
            reason, retryable=retryable, is_target_missing=is_missing, is_target_full=is_full
        ) from error
    except (OSError, ValueError) as error:
        retryable = isinstance(error, OSError) and not isinstance(error, PermissionError)
        raise DeliveryFailed(f"request failed: {error}", retryable=retryable) from error


def _shorten_id(deduplication_id: str) -> str:
    if len(deduplication_id) <= DEDUPLICATION_ID_CHARACTERS_MAX:
        return deduplication_id
    return hashlib.sha256(deduplication_id.encode()).hexdigest()


def _encode_sqs_message(message: SqsMessage) -> pb.SqsMessage:
    attributes = [
        pb.SqsMessage.Attribute(name=name, data_type=kind, value=value.encode() if isinstance(value, str) else value)
        for name, (kind, value) in message.attributes.items()
    ]
    return pb.SqsMessage(
        body=message.body,
        attributes=attributes,
        group=message.group,
        deduplication_id=message.deduplication_id,
        trace_header=message.trace_header,
        message_id=message.message_id,
    )


def _resolve_redirect(url: Url, location: str) -> Url:
    try:
        resolved = parse_url(urljoin(f"{url.scheme}://{url.authority}{url.target}", location))
    except ValueError:
        raise DeliveryFailed("redirect to an invalid URL", retryable=False) from None
    if (url.scheme, resolved.scheme) == ("https", "http"):
        raise DeliveryFailed("redirect from https to http", retryable=False)
    return resolved
