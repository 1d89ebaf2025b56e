"""A user with allowances and denials in every service, and a request for each protocol that shows their effect."""

import json
import urllib.error
import urllib.request
from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import closing
from itertools import count
from typing import Any

import botocore.session
from botocore.config import Config
from botocore.exceptions import ClientError
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

from tests.conformance.cache.servers import Connection
from tests.conformance.clusters import OrreryCluster

NAME = "ann"
ALLOWED_PREFIX = "open"
DENIED_PREFIX = "secret"
ALLOWED = "allowed"
DENIED = "denied"
TIMEOUT_S = 30
SERVICES_WITHOUT_NAMED_RESOURCES = ("gateway", "telemetry", "postgres")


class LimitedUser:
    """May do anything, except use resources whose names start with DENIED_PREFIX and write telemetry."""

    def __init__(self, cluster: OrreryCluster) -> None:
        """Creates the user, its role and its credentials with the cluster's `orrery` executable."""
        self._cluster = cluster
        self._numbers = count()
        cluster.command("users", "roles", "add", "limited")
        services = sorted({row["service"] for row in cluster.status()}.difference(SERVICES_WITHOUT_NAMED_RESOURCES))
        denials = [f"{service} * --deny --prefix {DENIED_PREFIX}" for service in services]
        for grant in ("* *", "telemetry write --deny", *denials):
            cluster.command("users", "grants", "add", "limited", *grant.split())
        self._credentials = json.loads(cluster.command("users", "add", NAME, "--role", "limited", "--json"))
        self._token = json.loads(cluster.command("users", "tokens", "add", NAME, "--json"))["token"]

    def aws_client(self, api: str, url: str, timeout_s: float = TIMEOUT_S) -> Any:
        """Returns a botocore client that signs with the user's access key, and does not retry."""
        return botocore.session.Session().create_client(
            api,
            endpoint_url=url,
            region_name="us-east-1",
            aws_access_key_id=self._credentials["access_key_id"],
            aws_secret_access_key=self._credentials["secret_access_key"],
            config=Config(retries={"total_max_attempts": 1}, connect_timeout=timeout_s, read_timeout=timeout_s),
        )

    def probe_permissions(self) -> dict[str, tuple[str, str]]:
        """Sends a permitted and a forbidden request to each API of each node.

        Returns both results by node and API. A result is ALLOWED, DENIED or the description of another error.
        """
        results = {}
        for row in self._cluster.status():
            for api, send in self._requests(row["endpoints"])[row["service"]].items():
                number = next(self._numbers)
                results[f"{row['node']} {api}"] = (send(f"{ALLOWED_PREFIX}{number}"), send(f"{DENIED_PREFIX}{number}"))
        return results

    def _requests(self, endpoints: Mapping[str, str]) -> dict[str, dict[str, Callable[[str], str]]]:
        """Returns the functions that use a named resource on a node, by service and API."""

        def http(endpoint: str, method: str, path: str, body: object = None) -> str:
            return self._http(endpoints[endpoint], method, path, body)

        def aws(api: str, endpoint: str, operation: str, **parameters: object) -> str:
            with closing(self.aws_client(api, endpoints[endpoint])) as client:
                try:
                    getattr(client, operation)(**parameters)
                except ClientError as error:
                    code = error.response["Error"]["Code"]
                    return DENIED if "AccessDenied" in code or code == "AuthorizationError" else str(error)
            return ALLOWED

        def put(endpoint: str, name: str) -> str:
            return http(endpoint, "POST", "/v3/kv/put", {"key": b64encode(name.encode()).decode()})

        def create_table(name: str) -> str:
            return aws(
                "dynamodb",
                "dynamodb",
                "create_table",
                TableName=name,
                KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
                AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
                BillingMode="PAY_PER_REQUEST",
            )

        def use_telemetry(name: str) -> str:
            if name.startswith(DENIED_PREFIX):
                return http("otlp", "POST", "/v1/traces", {"resourceSpans": []})
            return http("jaeger", "GET", "/api/services")

        return {
            "kv": {"etcd": lambda name: put("etcd", name)},
            "lock": {"JSON": lambda name: http("lock", "GET", f"/v1/lock/locks/{name}")},
            "registry": {"Consul": lambda name: http("consul", "PUT", "/v1/agent/service/register", {"Name": name})},
            "broker": {
                "Kafka": lambda name: self._create_topic(endpoints["kafka"], name),
                "SQS": lambda name: aws("sqs", "sqs", "create_queue", QueueName=name),
            },
            "objects": {"S3": lambda name: aws("s3", "s3", "create_bucket", Bucket=name)},
            "cache": {"Redis": lambda name: self._set_key(endpoints["redis"], name)},
            "gateway": {"HTTP": lambda name: put("gateway", name)},
            "telemetry": {"HTTP": use_telemetry},
            "scheduler": {
                "EventBridge": lambda name: aws("scheduler", "eventbridge", "create_schedule_group", Name=name)
            },
            "search": {"OpenSearch": lambda name: http("opensearch", "PUT", f"/{name}", {})},
            "documents": {"DynamoDB": create_table},
            "tables": {"Iceberg": lambda name: http("iceberg", "POST", "/v1/namespaces", {"namespace": [name]})},
            "notifications": {"SNS": lambda name: aws("sns", "sns", "create_topic", Name=name)},
            "postgres": {},  # PostgreSQL has its own roles.
        }

    def _http(self, endpoint: str, method: str, path: str, body: object) -> str:
        request = urllib.request.Request(
            f"http://{endpoint.removeprefix('http://')}{path}",
            None if body is None else json.dumps(body).encode(),
            {"authorization": f"Bearer {self._token}", "content-type": "application/json"},
            method=method,
        )
        try:
            urllib.request.urlopen(request, timeout=TIMEOUT_S).close()
        except urllib.error.HTTPError as error:
            with error:
                return DENIED if error.code == 403 else f"{error.code} {error.read()!r}"
        return ALLOWED

    def _create_topic(self, address: str, name: str) -> str:
        admin = AdminClient(
            {
                "bootstrap.servers": address,
                "security.protocol": "SASL_PLAINTEXT",
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": NAME,
                "sasl.password": self._credentials["password"],
            }
        )
        try:
            admin.create_topics([NewTopic(name, 1)], request_timeout=TIMEOUT_S)[name].result()
        except KafkaException as error:
            return DENIED if error.args[0].code() == KafkaError.TOPIC_AUTHORIZATION_FAILED else str(error)
        return ALLOWED

    def _set_key(self, url: str, name: str) -> str:
        connection = Connection(int(url.rpartition(":")[2]))
        with connection.socket:
            replies = [connection("AUTH", NAME, self._credentials["password"]), connection("SET", name, "value")]
        if replies == [b"OK", b"OK"]:
            return ALLOWED
        return DENIED if replies[0] == b"OK" and str(replies[1]).startswith("NOPERM") else str(replies)
