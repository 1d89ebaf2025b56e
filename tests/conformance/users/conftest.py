"""One cluster with `--users`, shared by the tests of all protocols. Each test uses its own user and resource names."""

import json
from collections.abc import Iterator
from typing import Protocol

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

SERVICES = "kv,registry,lock,broker,cache,objects,gateway,telemetry"


class AddUser(Protocol):
    """The type of the `add_user` fixture."""

    def __call__(self, name: str, *grants: str) -> dict[str, str]:
        """Adds a user and a role with this name. Returns `password`, `access_key_id` and `secret_access_key`.

        Each grant holds the arguments of `orrery users grants add ROLE`, such as `cache read,write --prefix a:`.
        """


@pytest.fixture(scope="package")
def users_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path_factory.mktemp("users"), services=SERVICES, options=["--users"])
    yield cluster
    cluster.close()


@pytest.fixture(scope="package")
def users_env(users_cluster: OrreryCluster) -> dict[str, str]:
    """The variables of `orrery env`."""
    variables: dict[str, str] = json.loads(users_cluster.command("env", "--json"))
    return variables


@pytest.fixture(scope="package")
def add_user(users_cluster: OrreryCluster) -> AddUser:
    def add(name: str, *grants: str) -> dict[str, str]:
        users_cluster.command("users", "roles", "add", name)
        for grant in grants:
            users_cluster.command("users", "grants", "add", name, *grant.split())
        fields: dict[str, str] = json.loads(users_cluster.command("users", "add", name, "--role", name, "--json"))
        return fields

    return add
