"""Clients of a cluster of any release."""

import json
import re
import urllib.request
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import botocore.session

from tests.conformance.backup.commands import environment, orrery
from tests.conformance.cache.servers import Connection
from tests.upgrade.search_data import SearchNode

REGION = "eu-west-1"
TIMEOUT_S = 60


class Clients:
    """Sends requests as the operator. `release` wrote the data, and `program` runs the cluster."""

    def __init__(self, release: str, folder: Path, program: Path) -> None:
        self.release = release
        self.folder = folder
        self._program = program
        self.env = environment(folder, program)
        self._token = self.env.get("ORRERY_TOKEN", "")

    def command(self, *arguments: str) -> str:
        return str(orrery(*arguments, "--data-dir", self.folder, program=self._program).stdout)

    def http(self, variable: str, method: str, path: str, body: object = None) -> Any:
        """Sends JSON to the first address in a variable, and returns the JSON response, if there is one."""
        address = self.env[variable].split(",")[0].removeprefix("http://")
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{address}{path}", data, method=method)
        request.add_header("content-type", "application/json")
        if self._token:
            request.add_header("authorization", f"Bearer {self._token}")
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
            return json.loads(response.read() or "null")

    def has_metric(self, name: str) -> bool:
        """Returns whether a metric of the telemetry node is positive."""
        (node,) = (row for row in json.loads(self.command("status", "--json")) if row["service"] == "telemetry")
        with urllib.request.urlopen(f"{node['endpoints']['admin']}/metrics", timeout=TIMEOUT_S) as response:
            return bool(re.search(rf"^{name}\S* [1-9]", response.read().decode(), re.MULTILINE))

    def aws(self, api: str, region: str = REGION) -> Any:
        session = botocore.session.Session()
        session.set_credentials(self.env["AWS_ACCESS_KEY_ID"], self.env["AWS_SECRET_ACCESS_KEY"])
        variable = {"s3": "", "dynamodbstreams": "_DYNAMODB"}.get(api, f"_{api.upper()}")
        return session.create_client(api, region, endpoint_url=self.env[f"AWS_ENDPOINT_URL{variable}"])

    def redis(self, *command: str) -> Any:
        url = urlsplit(self.env["REDIS_URL"])
        connection = Connection(url.port)
        with connection.socket:
            if url.password:
                connection("AUTH", url.username, url.password)
            return connection(*command)

    @property
    def kafka_settings(self) -> dict[str, Any]:
        settings = {"bootstrap.servers": self.env["ORRERY_KAFKA_BOOTSTRAP"], "enable.metrics.push": False}
        if self._token:
            settings |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
            settings |= {"sasl.username": "root", "sasl.password": self._token}
        return settings

    @property
    def search(self) -> SearchNode:
        return SearchNode(self.env["OPENSEARCH_URL"], self._token)
