"""A local cluster with AWS clients and plain HTTP requests."""

from http.client import HTTPConnection
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory
from tests.conformance.clusters import ORRERY, OrreryCluster, port_offsets
from tests.unit.free_ports import free_block

ANY_KEY = ("test", "test")
ROLE = "arn:aws:iam::000000000000:role/team/application"
_SESSION = botocore.session.Session()


class Reply(NamedTuple):
    status: int
    headers: dict[str, str]
    text: str


class AwsCluster(OrreryCluster):
    """A cluster of the small profile, unless `options` select another."""

    def __init__(self, folder: Path, services: str, *options: str) -> None:
        super().__init__(folder, services=services, options=("--profile", "small", *options))
        self.folder = folder

    @classmethod
    def restored(cls, backups: Path, folder: Path, services: str) -> "AwsCluster":
        """Returns a running cluster that was restored from the latest backup."""
        cluster = cls.__new__(cls)
        cluster.orrery = ORRERY
        cluster.folder = folder
        cluster._folder = folder
        cluster.command("restore", str(backups), "--port-base", str(free_block(port_offsets(services))))
        cluster.command("up", "--detach")
        return cluster

    @property
    def env(self) -> dict[str, str]:
        return client_variables_with_secrets(directory := ClusterDirectory(str(self.folder)), directory.require_state())

    def restart(self, *options: str) -> None:
        self.command("down")
        self.command("up", "--detach", *options)

    def url(self, api: str) -> str:
        return self.env.get(f"AWS_ENDPOINT_URL_{api.upper()}") or self.env["AWS_ENDPOINT_URL"]

    def client(self, api: str, key: tuple[str, ...] = ANY_KEY, url: str = "", **config: Any) -> Any:
        """Returns a botocore client that does not retry. `key` may end with a session token."""
        names = "aws_access_key_id", "aws_secret_access_key", "aws_session_token"
        return _SESSION.create_client(
            api,
            "us-east-1",
            endpoint_url=url or self.url(api),
            config=Config(retries={"total_max_attempts": 1}, **config),
            **dict(zip(names, key, strict=False)),
        )


def send(url: str, method: str = "GET", body: bytes | None = None, **headers: str) -> Reply:
    """Sends a request to a loopback URL. In the names of `headers`, `_` stands for `-`."""
    parts = urlsplit(url)
    connection = HTTPConnection(parts.netloc, timeout=20)
    try:
        fields = {name.replace("_", "-"): value for name, value in headers.items()}
        connection.request(method, url.partition(parts.netloc)[2] or "/", body, fields)
        response = connection.getresponse()
        return Reply(response.status, {k.lower(): v for k, v in response.getheaders()}, response.read().decode())
    finally:
        connection.close()


def error_code(call: Any, **parameters: Any) -> str:
    """Returns the code of the error with which a call must fail."""
    with pytest.raises(ClientError) as caught:
        call(**parameters)
    return str(caught.value.response["Error"]["Code"])


def session_key(response: dict[str, Any]) -> tuple[str, ...]:
    """Returns the credentials in a response of STS."""
    return tuple(response["Credentials"][name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
