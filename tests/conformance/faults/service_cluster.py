"""The cluster and the client process of the fault tests of gRPC, etcd, Consul, OpenSearch and Iceberg."""

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from cluster.pipeline.log_entry import FaultHints
from tests.conformance.clients import ROOT, clients_skip_reason, python_session
from tests.conformance.clusters import OrreryCluster, addresses, orrery_skip_reason, wait_for
from tests.conformance.faults.rules import AddedRule, fault_rule

WAIT_S = 30
DELAY_S = 0.2
LONG_DELAY = "100s"
"""A delay that lasts until the test removes its rule."""


class ClientError(Exception):
    """The class name and the message of an exception in the client process."""


class ServiceCluster(OrreryCluster):
    def __init__(self, folder: Path, services: str, options: tuple[str, ...] = ("--profile", "small")) -> None:
        if reason := orrery_skip_reason():
            pytest.skip(reason)
        super().__init__(folder, services=services, options=options)
        self.folder = folder
        self.variables: dict[str, str] = json.loads(self.command("env", "--json"))

    def fault(self, rule: str | None) -> AbstractContextManager[AddedRule]:
        return fault_rule(self.folder, rule)

    def address(self, service: str, port: str = "client") -> str:
        """Returns an address of a service's first node."""
        return addresses(self.port_base, service, port)[0]

    @contextmanager
    def client(self, name: str) -> Iterator[Callable[..., Any]]:
        """Yields a function that calls a method of a client in `http_clients.py`. It raises ClientError."""
        if reason := clients_skip_reason():
            pytest.skip(reason)
        command = python_session("tests.conformance.faults.http_clients")
        pipe = subprocess.PIPE
        variables = os.environ | self.variables
        with subprocess.Popen(command, cwd=ROOT, env=variables, stdin=pipe, stdout=pipe, text=True) as process:

            def call(method: str, *arguments: object, **options: object) -> Any:
                print(json.dumps([name, method, arguments, options]), file=process.stdin, flush=True)
                if "error" in (response := json.loads(process.stdout.readline())):
                    raise ClientError(response["error"])
                return response["result"]

            yield call


def cluster_fixture(services: str, options: tuple[str, ...] = ("--profile", "small")) -> Any:
    """Returns a fixture with one cluster for the module."""

    @pytest.fixture(scope="module")
    def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServiceCluster]:
        with closing(ServiceCluster(tmp_path_factory.mktemp("faults"), services, options)) as started:
            yield started

    return cluster


def hints_of(rule: AddedRule, operation: str, count: int = 1) -> list[FaultHints]:
    """Waits for `count` requests of an operation that can get faults, and returns their hints."""

    def read() -> list[FaultHints]:
        return [each.hints for each in rule.entries() if each.operation == operation and each.hints.kinds]

    wait_for(f"{operation} is logged", lambda: len(read()) >= count, WAIT_S)
    return read()


def grpc_read(method, request):
    """Repeats a read for as long as grpcio sends it on a connection that a fault has just closed."""
    deadline = time.monotonic() + WAIT_S
    while True:
        try:
            return method(request, timeout=WAIT_S, wait_for_ready=True)
        except grpc.RpcError as error:
            if "Stream removed" not in error.details() or time.monotonic() > deadline:
                raise
