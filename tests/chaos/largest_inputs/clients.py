"""Clients with root's credentials. They repeat a request after an error that its protocol defines as retryable.

A loaded machine causes elections, so the cases send only writes that are safe to repeat.
"""

import json
import time
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace

import botocore.config
import botocore.exceptions
import botocore.session
import grpc
import requests
from prometheus_client.parser import text_string_to_metric_families

from tests.conformance.clusters import wait_for

WAIT_S_MAX = 240
"""The limit on each request with its retries, and on each wait for background work."""
_RETRYABLE_STATUSES = (429, 500, 502, 503, 504)
_RETRYABLE_CODES = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED)
_CONNECTION_ERRORS = (
    *(ConnectionError, requests.ConnectionError),
    *(botocore.exceptions.ConnectionError, botocore.exceptions.HTTPClientError),
)

Verify = Callable[[], None]
"""Reads back everything that a case has written."""


class Retryable(Exception):
    """A retryable error for which the client has no exception."""


def eventually(what: str, probe: Callable[[], object]) -> None:
    wait_for(what, probe, WAIT_S_MAX, every=0.5)


def retry(request, *arguments, **options):
    deadline = time.monotonic() + WAIT_S_MAX
    while True:
        try:
            return request(*arguments, **options)
        except Exception as error:
            if not _is_retryable(error) or time.monotonic() > deadline:
                raise
            print(f"retrying after {error!r:.300}")
        time.sleep(1)


def _is_retryable(error: Exception) -> bool:
    if isinstance(error, grpc.RpcError):
        return error.code() in _RETRYABLE_CODES
    if isinstance(error, botocore.exceptions.ClientError):
        return error.response["ResponseMetadata"]["HTTPStatusCode"] in _RETRYABLE_STATUSES
    return isinstance(error, (Retryable, *_CONNECTION_ERRORS))


class AwsClient:
    """A botocore client whose operations retry. The error codes in `ignore` are those of a repeated write."""

    def __init__(self, client) -> None:
        self._client = client

    def __getattr__(self, operation: str):
        def call(ignore=(), **parameters):
            try:
                return retry(getattr(self._client, operation), **parameters)
            except botocore.exceptions.ClientError as error:
                if error.response["Error"]["Code"] not in ignore:
                    raise

        return call


class Clients:
    def __init__(self, command: Callable[..., str]) -> None:
        self.command = command
        """Runs an `orrery` command on the cluster."""
        self.variables = json.loads(command("env", "--json"))
        self._endpoints = {row["node"]: row["endpoints"] for row in json.loads(command("status", "--json"))}
        self.variables["ORRERY_TABLES_ENDPOINTS"] = self._endpoints["tables-1"]["tables"]
        self.variables["ORRERY_NOTIFICATIONS_ENDPOINTS"] = self._endpoints["notifications-1"]["notifications"]
        self.token = self.variables["ORRERY_TOKEN"]
        self.metadata = [("authorization", f"Bearer {self.token}")]
        self._opened = []

    def close(self) -> None:
        for each in self._opened:
            each.close()

    def address(self, variable: str) -> str:
        """Returns the first `host:port` in a variable of `orrery env`."""
        return self.variables[variable].split(",")[0].rpartition("/")[2].rpartition("@")[2]

    def metric(self, node: str, name: str) -> list:
        """Returns the samples of a metric that a node exports."""
        text = retry(requests.get, f"{self._endpoints[node]['admin']}/metrics", timeout=WAIT_S_MAX).text
        assert f"# TYPE {name} " in text, f"{node} does not export {name}"
        lines = "\n".join(line for line in text.splitlines() if line.startswith(name))
        return [sample for family in text_string_to_metric_families(lines) for sample in family.samples]

    def channel(self, variable: str) -> grpc.Channel:
        options = [("grpc.max_receive_message_length", -1), ("grpc.max_reconnect_backoff_ms", 1000)]
        self._opened.append(channel := grpc.insecure_channel(self.address(variable), options))
        return channel

    def grpc(self, variable: str, stub_class) -> SimpleNamespace:
        """Returns a stub whose methods retry. A method that streams its responses returns them as a list."""

        def call(method, request):
            is_streaming = isinstance(method, grpc.StreamStreamMultiCallable)
            response = method(iter(request) if is_streaming else request, metadata=self.metadata, timeout=WAIT_S_MAX)
            return list(response) if isinstance(response, grpc.Call) else response

        methods = vars(stub_class(self.channel(variable)))
        return SimpleNamespace(**{name: partial(retry, call, method) for name, method in methods.items()})

    def http(self, variable: str, *, basic: bool = False):
        """Returns a function that sends a request, and returns the response's JSON. `ignore` lists error statuses."""
        options = {"auth": ("root", self.token)} if basic else {}

        def request(method, path, body=None, *, headers=(), ignore=()):
            if not isinstance(body, bytes | None):
                body = json.dumps(body, ensure_ascii=False, separators=(",", ":")).encode()
            headers = {"content-type": "application/json", **dict(self.metadata), **dict(headers)}
            url = f"http://{self.address(variable)}{path}"
            response = requests.request(method, url, data=body, headers=headers, timeout=WAIT_S_MAX, **options)
            if response.status_code in ignore:
                return None
            if not response.ok:
                error = Retryable if response.status_code in _RETRYABLE_STATUSES else AssertionError
                raise error(f"{method} {path:.60}: {response.status_code} {response.text:.600}")
            return response.json() if response.content and "json" in response.headers["content-type"] else None

        return partial(retry, request)

    def aws(self, service: str, variable: str) -> AwsClient:
        client = botocore.session.Session().create_client(
            service,
            self.variables["AWS_REGION"],
            endpoint_url=self.variables[variable],
            aws_access_key_id=self.variables["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=self.variables["AWS_SECRET_ACCESS_KEY"],
            config=botocore.config.Config(read_timeout=WAIT_S_MAX, retries={"total_max_attempts": 1}),
        )
        self._opened.append(client)
        return AwsClient(client)

    def kafka(self, settings: dict | None = None) -> dict:
        """Returns the configuration of a confluent-kafka client."""
        return {
            "bootstrap.servers": self.variables["ORRERY_KAFKA_BOOTSTRAP"],
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": "root",
            "sasl.password": self.token,
            "message.max.bytes": 15 << 20,
            "log_level": 0,
            **(settings or {}),
        }
