"""Five clients log in as one user, and have exactly its grants before and after the leaders are killed."""

import re
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_S_MAX
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.kafka.test_clients import session
from tests.conformance.users.conftest import AddUser
from tests.conformance.users.test_consul_tokens import CLIENTS_PYTHON, add_token
from tests.conformance.users.test_kafka_and_redis import expect, run

HERE = Path(__file__).parent
USER = "single"
OWN = "single-data"
OTHER = "foreign-data"
WAIT_S = 240


def start_client(stack: ExitStack, *command: str, env: dict[str, str] | None = None) -> Callable[[str, str], None]:
    """Starts a client that stays logged in. Returns a function that repeats a request until it has a given result."""
    pipe = subprocess.PIPE
    process = stack.enter_context(subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1, env=env))
    stack.callback(process.kill)

    def has_result(request: str, wanted: str) -> bool:
        process.stdin.write(f"{request}\n")
        result = process.stdout.readline()
        assert result, f"{command[0]} has exited"
        assert result != "ok\n" or wanted == "ok", f"{request} was admitted"
        return result == "ok\n" if wanted == "ok" else wanted in result

    return lambda request, wanted: wait_for(f"{request}: {wanted}", lambda: has_result(request, wanted), WAIT_S, 0.2)


def partition_leader(cluster: OrreryCluster, kcat: list[str]) -> str:
    """Returns the node that leads the first partition of the user's topic."""
    addresses: list[str] = []

    def has_leader() -> bool:
        metadata = run(*kcat, "-L", "-t", OWN)
        if leader := re.search(r"partition 0, leader (\d+)", metadata):
            addresses[:] = re.findall(rf"broker {leader[1]} at (\S+)", metadata)
        return bool(addresses)

    wait_for("the partition has a leader", has_leader, WAIT_S, 0.2)
    return f"broker-{cluster.broker_addresses.index(addresses[0]) + 1}"


@pytest.mark.rotating
@pytest.mark.timeout(BUILD_S_MAX + 600)
def test_clients_keep_their_grants_when_leaders_are_killed(
    users_cluster: OrreryCluster, users_env: dict[str, str], add_user: AddUser
) -> None:
    cluster = users_cluster
    java_command = session("java")[:-1]
    user = add_user(USER, f"* read,write,create --prefix {USER}-")
    password = user["password"]
    brokers = ",".join(cluster.broker_addresses)
    settings = ("security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", f"sasl.username={USER}")
    kcat = [
        "kcat",
        "-b",
        brokers,
        *(word for each in (*settings, f"sasl.password={password}") for word in ("-X", each)),
    ]
    redis_cli = ("redis-cli", "-u", f"redis://{USER}:{password}@{users_env['REDIS_URL'].rpartition('@')[2]}")
    with ExitStack() as stack:
        java = start_client(stack, *java_command, str(HERE / "KafkaSender.java"), brokers, USER, password)
        python = start_client(
            stack,
            *(str(CLIENTS_PYTHON), str(HERE / "python_writer.py")),
            *(cluster.registry_addresses[0], add_token(cluster, USER)),
            *(users_env["AWS_ENDPOINT_URL"], user["access_key_id"], user["secret_access_key"]),
            env={"AWS_EC2_METADATA_DISABLED": "true"},
        )

        def check_all_clients() -> None:
            expect("delivered", *kcat, "-P", "-vv", "-t", OWN, "-X", "message.timeout.ms=20000", text="value\n")
            expect("Topic authorization failed", *kcat, "-L", "-t", OTHER)
            expect("OK", *redis_cli, "set", OWN, "1")
            expect("NOPERM", *redis_cli, "set", OTHER, "1")
            java(OWN, "ok")
            java(OTHER, "TopicAuthorizationException")
            python(f"consul {OWN}", "ok")
            python(f"consul {OTHER}", "Permission denied")
            python(f"s3 {OWN}", "ok")
            python(f"s3 {OTHER}", "AccessDenied")

        check_all_clients()
        leaders = [cluster.wait_for_role(service)["node"] for service in ("kv", "objects", "cache")]
        for node in *leaders, partition_leader(cluster, kcat):
            cluster.command("kill", node)
            stack.callback(cluster.command, "start", node)
        check_all_clients()
