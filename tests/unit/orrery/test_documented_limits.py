"""The per-port client limits in docs/security.md match the code."""

import re
from asyncio.constants import SSL_HANDSHAKE_TIMEOUT
from pathlib import Path

import pytest

from cluster.aws.apis import CONNECTIONS_MAX as AWS_CONNECTIONS_MAX
from cluster.aws.endpoint import BODY_BYTES_MAX as AWS_BODY_BYTES_MAX
from cluster.membership.config import MembershipOptions
from cluster.membership.core.wire import STATE_BYTES_MAX
from cluster.service.json_api import http_limits_for_json
from cluster.stream import codec_port
from cluster.stream import connection as codec_connection
from cluster.telemetry.admin import LIMITS as ADMIN
from net.http import HttpLimits
from net.http.body import PROGRESS_BYTES_MIN
from net.rpc.factories import DEFAULT_OPTIONS
from net.rpc.grpc import ServerOptions
from net.rpc.grpc.server.connected_client import PARTIAL_REQUESTS_MAX, UNSENT_BYTES_MAX
from net.rpc.grpc.server.connection import HTTP_SLOTS_DIVISOR
from net.rpc.grpc.server.partial_requests import BYTES_MAX, RECEIVE_S_MAX
from net.security.authenticated_net import HANDSHAKE_S_MAX, PENDING_HANDSHAKES_MAX
from orrery.console.server import LIMITS as CONSOLE
from services.broker.api import dispatch as kafka_dispatch
from services.broker.api.sqs.port import LIMITS as SQS
from services.broker.config import BrokerSection
from services.cache.protocol.reader import COMMAND_BYTES_MAX
from services.cache.server.client_limits import UNREAD_BYTES_MAX
from services.cache.settings import SETTINGS as CACHE
from services.documents.api.dynamodb import LIMITS as DYNAMODB
from services.documents.main import ADMIN_MESSAGE_BYTES_MAX
from services.gateway.config import GatewaySection
from services.gateway.http2.downstream import STREAMS_MAX
from services.kv.api.http import http_limits as kv_limits
from services.kv.config import KvSection
from services.lock.main import MESSAGE_BYTES_MAX
from services.notifications.api.sns import REQUEST_BYTES_MAX as SNS_BYTES_MAX
from services.notifications.mail import smtp_port, smtp_session
from services.notifications.mail.api import LIMITS as MAILPIT
from services.notifications.mail.config import MESSAGE_BYTES_MAX as MAIL_BYTES_MAX
from services.notifications.main import AWS_LIMITS as SNS
from services.objects.api.s3.content import UPLOAD_BYTES_MAX
from services.objects.api.s3.handler import LIMITS as S3
from services.postgres.proxy.ports import STARTUP_BYTES_MAX, STARTUP_S_MAX
from services.postgres.replication.links import LIMITS as PATRONI
from services.registry.api.http import CONNECTIONS_BESIDE_WAITERS
from services.registry.api.http import http_limits as registry_limits
from services.registry.config import RegistrySection
from services.registry.dns.config import DnsSection
from services.registry.dns.message import QUERY_BYTES_MAX
from services.registry.dns.tcp import WRITE_BYTES_MAX
from services.scheduler.main import EVENTBRIDGE_LIMITS as SCHEDULER
from services.search.main import HTTP_LIMITS as SEARCH
from services.tables.main import REST_LIMITS as ICEBERG
from services.telemetry.api import otlp, otlp_json

PAGE = Path(__file__).parents[3] / "docs/security.md"
UNITS = {"": 1, "s": 1, "KiB": 2**10, "MiB": 2**20, "GiB": 2**30, "TiB": 2**40}


def grpc(*message_bytes_max: int) -> list[float]:
    server = ServerOptions()
    times = (RECEIVE_S_MAX, server.keepalive_s, server.keepalive_timeout_s)
    return [server.connections_max, *message_bytes_max, *times, UNSENT_BYTES_MAX]


def http(limits: HttpLimits, *request: float) -> list[float]:
    return [limits.connections_max, *request, limits.idle_s_max, limits.write_s_max]


def aws(limits: HttpLimits, *request: float) -> list[float]:
    return [AWS_CONNECTIONS_MAX, *http(limits, *request)[1:]]


def plain(limits: HttpLimits) -> list[float]:
    return http(limits, limits.body_bytes_max, limits.receive_s_max)


BROKER = BrokerSection()
DNS = DnsSection()
GATEWAY = GatewaySection().limits()
GOSSIP = MembershipOptions("member")
JSON = http_limits_for_json(0)
KV = kv_limits(0)
REGISTRY = registry_limits(RegistrySection().http_waiting_max)
HTTP2 = ServerOptions().limits
LIMITS: dict[str, list[float]] = {
    "gRPC": grpc(
        KvSection().request_bytes_max,
        MESSAGE_BYTES_MAX,
        SCHEDULER.body_bytes_max,
        ADMIN_MESSAGE_BYTES_MAX,
        DEFAULT_OPTIONS.message_bytes_max,
    ),
    "gRPC on any port: the calls of a connection": [HTTP2.streams_max, PARTIAL_REQUESTS_MAX, BYTES_MAX],
    "kv: JSON": http(KV, KV.receive_s_max),
    "lock, broker: JSON": http(JSON, JSON.receive_s_max),
    "registry: Consul's API, JSON": [REGISTRY.connections_max, CONNECTIONS_BESIDE_WAITERS, *plain(REGISTRY)[1:]],
    "registry: DNS over TCP": [
        *(DNS.connections_max, DNS.connections_per_client_max),
        *(QUERY_BYTES_MAX, DNS.idle_ms_max / 1000, WRITE_BYTES_MAX),
    ],
    "registry: DNS over UDP": [QUERY_BYTES_MAX],
    "broker: SQS": aws(SQS, SQS.body_bytes_max, AWS_BODY_BYTES_MAX, SQS.receive_s_max),
    "broker: Kafka's protocol": [
        *(BROKER.request_bytes_max, kafka_dispatch.OTHER_REQUEST_BYTES_MAX, codec_port.REQUEST_S_MAX),
        *(BROKER.connections_idle_s_max, codec_connection.WRITE_BUFFER_BYTES),
    ],
    "objects: S3's protocol": aws(S3, UPLOAD_BYTES_MAX, S3.receive_s_max, PROGRESS_BYTES_MIN),
    "cache: Redis's protocol": [
        *(CACHE["maxclients"].default, COMMAND_BYTES_MAX),
        *(UNREAD_BYTES_MAX, CACHE["client-query-buffer-limit"].default),
    ],
    "gateway: HTTP/1.1": http(GATEWAY, GATEWAY.body_bytes_max, GATEWAY.receive_s_max, PROGRESS_BYTES_MIN),
    "gateway: HTTP/2": [STREAMS_MAX, GATEWAY.write_s_max],
    "telemetry: HTTP": http(
        JSON,
        JSON.connections_max // HTTP_SLOTS_DIVISOR,
        otlp.REQUEST_BYTES_MAX,
        otlp_json.JSON_BYTES_MAX,
        JSON.receive_s_max,
    ),
    "scheduler: JSON, EventBridge": [
        SCHEDULER.connections_max,
        *aws(SCHEDULER, SCHEDULER.body_bytes_max, SCHEDULER.receive_s_max),
    ],
    "documents: DynamoDB": aws(DYNAMODB, DYNAMODB.body_bytes_max, DYNAMODB.header_bytes_max, DYNAMODB.receive_s_max),
    "search: OpenSearch": plain(SEARCH),
    "tables: Iceberg REST": plain(ICEBERG),
    "notifications: SNS, SES": aws(SNS, SNS.body_bytes_max, SNS_BYTES_MAX, SNS.receive_s_max),
    "notifications: SMTP": [
        smtp_port.CONNECTIONS_MAX,
        MAIL_BYTES_MAX,
        smtp_session.COMMAND_BYTES_MAX,
        smtp_session.IDLE_S_MAX,
    ],
    "notifications: Mailpit API": plain(MAILPIT),
    "postgres: PostgreSQL's protocol, also from peers": [STARTUP_BYTES_MAX, STARTUP_S_MAX],
    "postgres: Patroni": plain(PATRONI),
    "HTTP/1.1 on any port: the head": [HttpLimits().header_bytes_max, HttpLimits().headers_max],
    "administration": plain(ADMIN),
    "peers; objects: gRPC": [PENDING_HANDSHAKES_MAX, HANDSHAKE_S_MAX],
    "gossip": [GOSSIP.streams_in_max, STATE_BYTES_MAX, GOSSIP.stream_s_max],
    "the console": plain(CONSOLE),
    "any port with TLS, before its handshake is over": [SSL_HANDSHAKE_TIMEOUT],
}
ROWS = dict(
    row.strip("| ").split(" | ", 1)
    for row in PAGE.read_text().partition("| port | connections |")[2].partition("\n\n")[0].splitlines()[2:]
)


def test_each_port_has_a_row() -> None:
    assert list(ROWS) == list(LIMITS)


def test_telemetry_has_the_default_grpc_request_size() -> None:
    """The gRPC row counts telemetry among the other services."""
    assert DEFAULT_OPTIONS.message_bytes_max == otlp.REQUEST_BYTES_MAX


@pytest.mark.parametrize("port", LIMITS)
def test_documented_limits_match_code(port: str) -> None:
    limits = re.sub(r"`[^`]*`|: 4\d\d\b", "", ROWS[port])  # Ignore setting names and status codes.
    figures = re.findall(r"(?<!\w)(\d[\d,.]*)(?: (s|[KMGT]iB)\b)?", limits)
    assert [float(number.replace(",", "")) * UNITS[unit] for number, unit in figures] == LIMITS[port]
