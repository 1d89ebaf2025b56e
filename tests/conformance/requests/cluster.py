"""A cluster with one node of every service, and the user's ways to see its requests."""

import json
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, TypeAlias

import urllib3
from prometheus_client.parser import text_string_to_metric_families

from cluster.deployment.topology import Node
from cluster.deployment.variables import CONSOLE_VARIABLE
from cluster.spec import TOKEN_VARIABLE
from orrery.console.access_control import KEY_HEADER
from services.postgres.server.installation import find_installation
from tests.conformance.clusters import OrreryCluster, orrery_nodes, wait_for
from tests.conformance.requests.calls import Call
from tests.conformance.requests.target import TIMEOUT_S, Login, Target

Entry: TypeAlias = dict[str, Any]
WAIT_S = 100
ALL_LINES = ("--lines", "100000")


class ObservedCluster(OrreryCluster):
    """All services in the small profile, including postgres if PostgreSQL is installed."""

    def __init__(self, folder: Path, options: Sequence[str] = ()) -> None:
        self.missing: dict[str, str] = {}
        """The reason for each service that is not running."""
        try:
            find_installation()
        except ValueError as error:
            self.missing["postgres"] = str(error)
        super().__init__(
            folder, services="all" if self.missing else "all,postgres", options=("--profile", "small", *options)
        )
        self.folder = folder
        self.variables: dict[str, str] = json.loads(self.command("env", "--json"))
        self.console_url, _, self._console_key = self.variables[CONSOLE_VARIABLE].partition("/#")
        token = self.variables.get(TOKEN_VARIABLE, "")
        keys = self.variables["AWS_ACCESS_KEY_ID"], self.variables["AWS_SECRET_ACCESS_KEY"]
        self.logins = {"": Login(), "root": Login("root", token, token, *keys)}
        """The credentials by user name. The empty name stands for an anonymous client."""
        if not self.missing:
            self.logins["postgres"] = Login("postgres", self.variables["PGPASSWORD"])

    def node(self, service: str) -> Node:
        return orrery_nodes(self.port_base, service)[0]

    def target(self, port: str, user: str = "root") -> Target:
        """Returns the target of a call to the port `SERVICE.PORT`."""
        service, _, name = port.partition(".")
        node = self.node(service)
        return Target(node.host, node.ports[name], self.logins[user])

    def add_user(self, name: str, *options: str) -> None:
        user = json.loads(self.command("users", "add", name, *options, "--json"))
        token = json.loads(self.command("users", "tokens", "add", name, "--json"))["token"]
        self.logins[name] = Login(name, user["password"], token, user["access_key_id"], user["secret_access_key"])

    def prepare(self, port: str, call: Call) -> None:
        """Repeats an idempotent call as root until it succeeds."""

        def succeeds() -> bool:
            try:
                call(self.target(port))
            except Exception as error:  # noqa: BLE001 - each client has its own errors
                print(error)
                return False
            return True

        wait_for(f"a call to {port} succeeds", succeeds, WAIT_S, every=0.5)

    def entries(self) -> list[Entry]:
        """Returns the whole request log."""
        return [json.loads(line) for line in self.command("requests", "--json", *ALL_LINES).splitlines()]

    def request_counts(self, service: str) -> Counter[tuple[str, str, str]]:
        """Returns a node's `orrery_requests_total` by protocol, operation and outcome."""
        page = urllib3.request("GET", f"http://{self.node(service).address('admin')}/metrics", timeout=TIMEOUT_S)
        lines = [line for line in page.data.decode().splitlines() if line.startswith("orrery_requests_total{")]
        counts = Counter[tuple[str, str, str]]()
        for family in text_string_to_metric_families("\n".join(lines)):
            for _, labels, value, *_ in family.samples:
                counts[labels["protocol"], labels["operation"], labels["outcome"]] += int(value)
        return counts

    def get(self, url: str, **options: Any) -> urllib3.BaseHTTPResponse:
        """Sends a GET request as the operator."""
        headers = {**self.target("kv.client").headers, KEY_HEADER: self._console_key}
        return urllib3.request("GET", url, headers=headers, timeout=TIMEOUT_S, **options)
