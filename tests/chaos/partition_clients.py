"""One client per protocol, each connected to a node that is about to be partitioned.

It runs in the environment of third-party clients, and reads the nodes' endpoints as a line of JSON. It prints a line
when all clients have made a request, and waits for a line that announces the partition. Each client then repeats its
request until it succeeds on a new connection. The last line of output has each client's time and errors.

The clients do not retry by themselves where that can be disabled, so that every error is seen.
"""

import asyncio
import json
import logging
import os
import smtplib
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import aetcd
import boto3
import botocore.exceptions
import confluent_kafka
import consul
import grpc
import redis
import requests
from botocore.config import Config
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter as GrpcExporter
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter as HttpExporter
from opentelemetry.sdk.trace import TracerProvider
from redis.backoff import NoBackoff
from redis.retry import Retry

TIMEOUT_S = 10
"""The default timeout of the OpenTelemetry SDKs and of opensearch-py. Clients with a longer one or none use it too."""
GIVE_UP_S = 40
IDLE_CLOSE_S_MAX = 1
"""Seconds in which a client's first request may cross the close of its idle connection (RFC 9112, 9.5)."""
partitioned = threading.Event()
boto3_lock = threading.Lock()


class Retryable(Exception):
    """An error that the protocol defines as retryable."""


class Forwarder:
    """Forwards connections to one node before the partition, and to the address that follows it afterwards."""

    def __init__(self, before, after):
        self._targets = [("127.0.0.1", int(each.rpartition(":")[2])) for each in (before, after)]
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.has_reconnected = False
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        while True:
            client, _ = self._listener.accept()
            self.has_reconnected = partitioned.is_set()
            server = socket.create_connection(self._targets[self.has_reconnected])
            for pair in ((client, server), (server, client)):
                threading.Thread(target=self._copy, args=pair, daemon=True).start()

    @staticmethod
    def _copy(source, target):
        with suppress(OSError):
            while data := source.recv(65536):
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def http(method, path, body=None, retryable=(503,)):
    def connect(address):
        session = requests.Session()

        def request():
            response = session.request(method, f"http://{address}{path}", json=body, timeout=TIMEOUT_S)
            if response.status_code in retryable:
                raise Retryable(f"{response.status_code}, connection: {response.headers.get('connection')}")
            assert response.ok, f"{response.status_code} {response.text}"

        return request

    return connect


def http_stream(path, body):
    """Returns a client whose first request opens a stream. Later requests wait for its end, and open another."""

    def connect(address):
        streams = []

        def request():
            with suppress(requests.exceptions.ChunkedEncodingError):
                if streams:
                    for _ in streams.pop():
                        pass
            response = requests.post(f"http://{address}{path}", json=body, stream=True, timeout=2 * TIMEOUT_S)
            streams.append(response.iter_lines(chunk_size=None))
            assert json.loads(next(streams[0]))["result"]

        return request

    return connect


def aws(service, request, prepare=lambda client: None, timeout_s=TIMEOUT_S):
    def connect(address):
        config = Config(read_timeout=timeout_s, retries={"total_max_attempts": 1})
        with boto3_lock:
            client = boto3.client(service, endpoint_url=f"http://{address}", config=config)
        prepare(client)

        def call():
            try:
                request(client)
            except botocore.exceptions.ClientError as error:
                metadata = error.response["ResponseMetadata"]
                if metadata["HTTPStatusCode"] not in (500, 502, 503, 504):
                    raise
                closes = metadata["HTTPHeaders"].get("connection")
                raise Retryable(f"{error.response['Error']['Code']}, connection: {closes}") from error

        return call

    return connect


def rpc(method, message=b""):
    def connect(address):
        call = grpc.insecure_channel(address).unary_unary(method)

        def request():
            try:
                call(message, timeout=TIMEOUT_S)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise
                raise Retryable(error.details()) from error

        return request

    return connect


def rpc_stream(method, message, interval_s):
    """Returns a client like `http_stream`, for a gRPC call on which it sends `message(address)` periodically."""

    def connect(address):
        call = grpc.insecure_channel(address).stream_stream(method)
        streams = []

        def messages():
            while True:
                yield message(address)
                time.sleep(interval_s)

        def request():
            try:
                if streams:
                    for _ in streams.pop():
                        pass
                streams.append(call(messages()))
                next(streams[0])
            except grpc.RpcError as error:
                streams.clear()
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise
                raise Retryable(error.details()) from error

        return request

    return connect


def etcd(address):
    loop = asyncio.new_event_loop()
    client = aetcd.Client("127.0.0.1", int(address.rpartition(":")[2]), timeout=TIMEOUT_S)

    def request():
        try:
            loop.run_until_complete(client.put(b"key", b"value"))
        except aetcd.ConnectionFailedError as error:
            raise Retryable("UNAVAILABLE") from error

    return request


def otlp(exporter_class, path):
    def connect(address):
        exporter = exporter_class(endpoint=f"http://{address}{path}")
        tracer = TracerProvider().get_tracer("test")

        def request():
            span = tracer.start_span("work")
            span.end()
            assert exporter.export([span]).name == "SUCCESS", "the exporter dropped a batch"

        return request

    return connect


def cache(address):
    client = redis.Redis.from_url(f"redis://{address}", socket_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), 0))

    def request():
        try:
            client.set("key", "value")
        except (redis.ConnectionError, redis.exceptions.ClusterDownError) as error:
            raise Retryable(type(error).__name__) from error

    return request


def consul_blocking_query(address):
    """Returns a client whose second request waits for a change that never happens. The others do not wait."""
    client = consul.Consul("127.0.0.1", int(address.rpartition(":")[2]))
    indexes = []

    def request():
        index = indexes[0] if len(indexes) == 1 else None
        indexes.append(client.catalog.service("absent", index=index, wait="5m")[0])

    return request


def kafka(address):
    producer = confluent_kafka.Producer({"bootstrap.servers": address, "log_level": 0})

    def request():
        errors = []
        for key in range(20):
            producer.produce("events", b"value", b"%d" % key, on_delivery=lambda error, _: errors.append(error))
        assert not producer.flush(3 * TIMEOUT_S), "records were not delivered within the default request timeout"
        assert not any(errors), errors

    return request


def dns(address):
    def request():
        command = ["dig", "@127.0.0.1", "-p", address.rpartition(":")[2], "+short", "+tries=1", "kv.service.consul"]
        assert subprocess.run(command, check=True, capture_output=True).stdout

    return request


def smtp(address):
    client = smtplib.SMTP(local_hostname="localhost", timeout=TIMEOUT_S)

    def check(code, text):
        if code == 421:
            client.close()
        if code // 100 == 4:
            raise Retryable(code)
        assert code // 100 == 2, text

    def request():
        # The server can send 421 before any command, and `sendmail` ignores the reply to its RSET.
        if client.sock is None:
            check(*client.connect(address))
            check(*client.ehlo())
        check(*client.rset())
        check(*client.mail("shop@example.com"))
        check(*client.rcpt("ann@example.com"))
        try:
            check(*client.data("Subject: Order\r\n\r\nShipped"))
        except smtplib.SMTPDataError as error:
            check(error.smtp_code, error.smtp_error)
            raise

    return request


def create_table(client):
    client.create_table(
        TableName="items",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    client.get_waiter("table_exists").wait(TableName="items", WaiterConfig={"Delay": 1})


def grant_lease(address):
    """Grants lease 7, and returns its serialized keep-alive request."""
    if not partitioned.is_set():
        requests.post(f"http://{address}/v3/lease/grant", json={"ID": 7, "TTL": 600}, timeout=TIMEOUT_S)
    return b"\x08\x07"


PUT = {"key": "YQ=="}
SERIALIZED_PUT = b"\x0a\x01a"
SERIALIZED_WATCH = b"\x0a\x03\x0a\x01w"
# name: the node, its endpoint, the variable with the stable address (else the next node's address), and the client
MOVING = {
    "etcd gRPC": ("kv", "etcd", "", etcd),
    "etcd JSON": ("kv", "etcd", "", http("POST", "/v3/kv/put", PUT)),
    "etcd watch": ("kv", "etcd", "", rpc_stream("/etcdserverpb.Watch/Watch", lambda _: SERIALIZED_WATCH, 3600)),
    "etcd JSON watch": ("kv", "etcd", "", http_stream("/v3/watch", {"create_request": {"key": "dw=="}})),
    "etcd keep-alive": ("kv", "etcd", "", rpc_stream("/etcdserverpb.Lease/LeaseKeepAlive", grant_lease, 1)),
    "lock": ("lock", "lock", "", rpc("/orrery.lock.v1.Locks/List")),
    "Consul": (
        *("registry", "consul", "CONSUL_HTTP_ADDR"),
        http("PUT", "/v1/catalog/register", {"Node": "web", "Address": "127.0.0.1"}, retryable=(500, 503)),
    ),
    "Consul blocking query": ("registry", "consul", "CONSUL_HTTP_ADDR", consul_blocking_query),
    "queues": ("broker", "grpc", "", rpc("/orrery.broker.v1.Queues/List")),
    "SQS": (
        *("broker", "sqs", "AWS_ENDPOINT_URL_SQS"),
        aws(
            "sqs",
            lambda client: client.send_message(QueueUrl="jobs", MessageBody="job"),
            lambda client: client.create_queue(QueueName="jobs"),
        ),
    ),
    "S3": (
        *("objects", "s3", "AWS_ENDPOINT_URL"),
        aws(
            "s3",
            lambda client: client.put_object(Bucket="files", Key="key", Body=b"value"),
            lambda client: client.create_bucket(Bucket="files"),
        ),
    ),
    "S3 large object": (
        *("objects", "s3", "AWS_ENDPOINT_URL"),
        aws(
            "s3",
            lambda client: client.put_object(Bucket="large", Key="key", Body=bytes(1 << 20)),
            lambda client: client.create_bucket(Bucket="large"),
            timeout_s=30,  # The default of the SDK for Java. The upload first waits for the unreachable drives.
        ),
    ),
    "Redis": ("cache", "redis", "REDIS_URL", cache),
    "OTLP gRPC": ("telemetry", "otlp", "OTEL_EXPORTER_OTLP_ENDPOINT", otlp(GrpcExporter, "")),
    "OTLP HTTP": ("telemetry", "otlp", "OTEL_EXPORTER_OTLP_ENDPOINT", otlp(HttpExporter, "/v1/traces")),
    "Prometheus": ("telemetry", "prometheus", "ORRERY_PROMETHEUS_URL", http("GET", "/api/v1/query?query=up")),
    "Jaeger": ("telemetry", "jaeger", "ORRERY_JAEGER_URL", http("GET", "/api/services")),
    "scheduler": (
        *("scheduler", "eventbridge", "AWS_ENDPOINT_URL_SCHEDULER"),
        aws("scheduler", lambda client: client.list_schedules()),
    ),
    "SNS": (
        *("notifications", "sns", "AWS_ENDPOINT_URL_SNS"),
        aws(
            "sns",
            lambda client: client.publish(TopicArn="arn:aws:sns:us-east-1:000000000000:orders", Message="order"),
            lambda client: client.create_topic(Name="orders"),
        ),
    ),
    "SMTP": ("notifications", "smtp", "SMTP_URL", smtp),
    "Mailpit": ("notifications", "mail", "ORRERY_MAIL_URL", http("GET", "/api/v1/messages")),
    "DynamoDB": (
        *("documents", "dynamodb", "AWS_ENDPOINT_URL_DYNAMODB"),
        aws("dynamodb", lambda client: client.put_item(TableName="items", Item={"id": {"S": "a"}}), create_table),
    ),
    "DynamoDB Streams": (
        *("documents", "dynamodb", "AWS_ENDPOINT_URL_DYNAMODB_STREAMS"),
        aws("dynamodbstreams", lambda client: client.list_streams()),
    ),
    "OpenSearch": ("search", "opensearch", "OPENSEARCH_URL", http("PUT", "/notes/_doc/1", {"a": 1}, (429, 503))),
    "Iceberg": ("tables", "iceberg", "PYICEBERG_CATALOG__DEFAULT__URI", http("GET", "/v1/namespaces")),
    "gateway JSON": ("gateway", "gateway", "ORRERY_GATEWAY_URL", http("POST", "/v3/kv/put", PUT, (502, 503, 504))),
    "gateway gRPC": ("gateway", "gateway", "ORRERY_GATEWAY_URL", rpc("/etcdserverpb.KV/Put", SERIALIZED_PUT)),
    "gateway watch": (
        *("gateway", "gateway", "ORRERY_GATEWAY_URL"),
        rpc_stream("/etcdserverpb.Watch/Watch", lambda _: SERIALIZED_WATCH, 3600),
    ),
}
# These clients address the partitioned node directly. Kafka's finds the other brokers; the rest need no quorum.
DIRECT = {
    "Kafka": ("broker", "kafka", kafka),
    "DNS": ("registry", "dns", dns),
    "serializable read": ("kv", "etcd", http("POST", "/v3/kv/range", {**PUT, "serializable": True}, ())),
    "stale Consul read": ("registry", "consul", http("GET", "/v1/catalog/services?stale", retryable=())),
    "admin port": ("kv", "admin", http("GET", "/metrics", retryable=())),
}


def repeat_until(request, is_done):
    """Repeats a request until it succeeds and `is_done`. Returns the time, the retryable errors and any other error."""
    began_s = time.monotonic()
    errors = []
    failure = "the client did not leave the partitioned node"
    while time.monotonic() - began_s < GIVE_UP_S:
        try:
            request()
            if is_done():
                failure = ""
                break
        except Retryable as error:
            errors.append(f"{time.monotonic() - began_s:.1f} s: {error}")
        except (botocore.exceptions.ConnectionClosedError, requests.ConnectionError) as error:
            elapsed_s = time.monotonic() - began_s
            if errors or elapsed_s > IDLE_CLOSE_S_MAX:
                failure = f"{elapsed_s:.1f} s: {error!r}"
                break
            errors.append(f"{elapsed_s:.1f} s: {type(error).__name__}")
        except Exception as error:  # noqa: BLE001  # It is reported.
            failure = repr(error)
            break
        time.sleep(0.2)
    return {"seconds": round(time.monotonic() - began_s, 1), "errors": errors[:3], "failure": failure}


def main():
    logging.disable()
    endpoints = json.loads(input())
    forwarders = {}
    connectors = {}
    for name, (service, endpoint, variable, connect) in MOVING.items():
        after = os.environ[variable] if variable else endpoints[f"{service}-2"][endpoint]
        forwarders[name] = Forwarder(endpoints[f"{service}-1"][endpoint], after)
        connectors[name] = connect, forwarders[name].address
    for name, (service, endpoint, connect) in DIRECT.items():
        connectors[name] = connect, endpoints[f"{service}-1"][endpoint].rpartition("/")[2]

    def prepare(name):
        connect, address = connectors[name]
        request = connect(address)
        assert not (failure := repeat_until(request, lambda: True)["failure"]), f"{name}: {failure}"
        return request

    def use(name):
        moved = [forwarders[name]] if name in MOVING else [forwarders["etcd JSON"], forwarders["Consul"]]
        return repeat_until(clients[name], lambda: all(each.has_reconnected for each in moved))

    with ThreadPoolExecutor(len(connectors)) as pool:
        clients = dict(zip(connectors, pool.map(prepare, connectors), strict=True))
        print("connected", flush=True)
        input()
        partitioned.set()
        print(json.dumps(dict(zip(clients, pool.map(use, clients), strict=True))), flush=True)
    sys.stderr.flush()
    os._exit(0)  # The streams are still open.


main()
