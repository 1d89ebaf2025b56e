"""kcat, Kafka's Java client and redis-cli log in as shared users, and are denied outside their grants."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_S_MAX, run_session
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.conformance.kafka.test_clients import session
from tests.conformance.users.conftest import AddUser

TIMEOUT_S = 60


def run(*command: str, text: str = "") -> str:
    """Returns the output and error messages of a client. Skips the test if it is not installed."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} not found")
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    return done.stdout + done.stderr


def expect(wanted: str, *command: str, text: str = "") -> None:
    """Repeats a command until it prints `wanted`, because a node may learn of a new user late."""
    wait_for(f"{command[0]} prints {wanted!r}", lambda: wanted in run(*command, text=text), TIMEOUT_S, every=0.5)


@pytest.fixture(scope="module")
def password(add_user: AddUser) -> str:
    return add_user("streams", "* read,write,create --prefix streams-")["password"]


def test_kcat(users_cluster: OrreryCluster, password: str) -> None:
    def kcat(mechanism: str, secret: str = password) -> list[str]:
        settings = ("security.protocol=SASL_PLAINTEXT", f"sasl.mechanism={mechanism}", "sasl.username=streams")
        options = [word for each in (*settings, f"sasl.password={secret}") for word in ("-X", each)]
        return ["kcat", "-b", ",".join(users_cluster.broker_addresses), *options]

    expect("delivered", *kcat("PLAIN"), "-P", "-vv", "-t", "streams-a", text="greeting\n")
    expect("greeting", *kcat("SCRAM-SHA-256"), "-C", "-e", "-t", "streams-a")
    expect("Topic authorization failed", *kcat("SCRAM-SHA-512"), "-L", "-t", "other")
    expect("Invalid user name or password", *kcat("SCRAM-SHA-512", "wrong"), "-L", "-m", "1")
    assert "streams-a" in users_cluster.command("broker", "topic", "list")


@pytest.mark.rotating
@pytest.mark.timeout(BUILD_S_MAX + 120)
def test_java_client(users_cluster: OrreryCluster, add_user: AddUser) -> None:
    command = [*session("java")[:-1], str(Path(__file__).with_name("KafkaLogin.java"))]
    secret = add_user("java", "broker alter --kind cluster")["password"]
    results = run_session(command, ",".join(users_cluster.broker_addresses), secret)
    assert results == {"allowed": "ok", "denied": "TopicAuthorizationException"}


def test_redis_cli(users_env: dict[str, str], password: str) -> None:
    expect("root", "redis-cli", "-u", users_env["REDIS_URL"], "acl", "whoami")
    standalone = users_env["REDIS_URL"].rpartition("@")[2]
    for address in standalone, *users_env["REDIS_CLUSTER_NODES"].split(","):
        user = ("redis-cli", "-c", "-3", "-u", f"redis://streams:{password}@{address}")
        expect("OK", *user, "set", "streams-a", "1")
        expect("NOPERM", *user, "get", "other")
        expect("NOAUTH", "redis-cli", "-u", f"redis://{address}", "get", "streams-a")
    sentinel = users_env["REDIS_SENTINELS"].split(",")[0]
    expect("NOAUTH", "redis-cli", "-u", f"redis://{sentinel}", "sentinel", "masters")
    expect("quorum", "redis-cli", "-u", f"redis://streams:{password}@{sentinel}", "sentinel", "masters")
