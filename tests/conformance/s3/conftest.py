"""Object store fixtures for the S3 client suites, with and without TLS.

With `S3_SERVER=environment`, the suites use the server named by the `AWS_...` variables. This is how they were
validated against other implementations.
"""

import os
import re
from collections.abc import Iterator, Mapping

import pytest

from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

Variables = Mapping[str, str]


def env_variables(cluster: OrreryCluster) -> Variables:
    """Returns the variables that `orrery env` exports."""
    return dict(re.findall(r"^export (\w+)=(.*)$", cluster.command("env"), re.MULTILINE))


@pytest.fixture(scope="package")
def objects(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Variables]:
    """Client environment variables for a plaintext object store."""
    yield from _start_object_store(tmp_path_factory)


@pytest.fixture(scope="package")
def secure_objects(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Variables]:
    """Client environment variables for an object store with TLS."""
    yield from _start_object_store(tmp_path_factory, "--secure")


def _start_object_store(tmp_path_factory: pytest.TempPathFactory, *options: str) -> Iterator[Variables]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    if os.environ.get("S3_SERVER") == "environment":
        known = {name: value for name, value in os.environ.items() if name.startswith("AWS_")}
        if ("--secure" in options) != known["AWS_ENDPOINT_URL"].startswith("https:"):
            pytest.skip("the server of the environment speaks the other protocol")
        yield known
        return
    cluster = OrreryCluster(tmp_path_factory.mktemp("objects"), services="objects", options=options)
    yield env_variables(cluster)
    cluster.close()
