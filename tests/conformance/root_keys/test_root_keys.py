"""Chosen root keys and root's sessions, in a cluster that has left development mode."""

import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.conformance.clusters import ClusterFailed
from tests.conformance.dev_mode.cluster import ANY_KEY, ROLE, AwsCluster, error_code, send, session_key

SERVICES = "objects,broker,documents,tables,cache"
KEY = ("developer", "chosen secret/1")
PASSWORD = "p@ss/word"


class Converted(NamedTuple):
    cluster: AwsCluster
    earlier_keys: list[tuple[str, ...]]
    """The credentials that worked in development mode."""


@pytest.fixture(scope="module")
def converted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Converted]:
    folder = tmp_path_factory.mktemp("keys")
    options = "--dev", "--set", f"s3.root_secret_key={KEY[1]}", "--set", f"redis.password={PASSWORD}"
    with closing(AwsCluster(folder, SERVICES, *options)) as cluster:
        cluster.client("s3").create_bucket(Bucket="files")
        cluster.client("s3").put_object(Bucket="files", Key="a", Body=b"text")
        earlier = [ANY_KEY, ("orrery", KEY[1]), session_key(cluster.client("sts").get_session_token())]
        cluster.restart("--no-dev", "--set", f"aws.root_access_key={KEY[0]}")
        yield Converted(cluster, earlier)


def assert_accepted(cluster: AwsCluster, key: tuple[str, ...]) -> None:
    s3 = cluster.client("s3", key, signature_version="s3v4")
    assert s3.get_object(Bucket="files", Key="a")["Body"].read() == b"text"
    assert send(s3.generate_presigned_url("get_object", {"Bucket": "files", "Key": "a"})).text == "text"
    cluster.client("sqs", key).list_queues()
    cluster.client("dynamodb", key).list_tables()


def test_env_exports_the_chosen_keys_and_every_api_accepts_them(converted: Converted) -> None:
    env = converted.cluster.env
    assert (env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"]) == KEY
    assert env["REDIS_URL"].startswith("redis://default:p%40ss%2Fword@")
    assert_accepted(converted.cluster, KEY)


def test_the_rules_are_strict_again(converted: Converted) -> None:
    cluster = converted.cluster
    for key in converted.earlier_keys:
        assert error_code(cluster.client("s3", key).list_buckets) == "InvalidAccessKeyId"
        sts = cluster.client("sts", key, cluster.url("s3"))
        assert error_code(sts.get_caller_identity) == "InvalidAccessKeyId"
        assert error_code(cluster.client("dynamodb", key).list_tables) == "UnrecognizedClientException"
    assert send(f"{cluster.url('s3')}/files/a").status == 403
    assert send(f"{cluster.url('s3')}/_localstack/health").status >= 400
    sqs = cluster.client("sqs", KEY)
    sqs.purge_queue(QueueUrl=(url := sqs.create_queue(QueueName="jobs")["QueueUrl"]))
    assert error_code(sqs.purge_queue, QueueUrl=url) == "AWS.SimpleQueueService.PurgeQueueInProgress"


def test_every_api_accepts_sessions_of_root(converted: Converted) -> None:
    cluster = converted.cluster
    sts = cluster.client("sts", KEY)
    assert_accepted(cluster, session_key(sts.get_session_token()))
    first = sts.assume_role(RoleArn=ROLE, RoleSessionName="ci", DurationSeconds=900)
    assert_accepted(cluster, key := session_key(first))
    assert error_code(cluster.client("s3", (key[0], "wrong", key[2])).list_buckets) == "SignatureDoesNotMatch"
    for api in ("s3", "dynamodb"):
        in_role = cluster.client("sts", key, cluster.url(api))
        assert in_role.get_caller_identity()["Arn"] == first["AssumedRoleUser"]["Arn"]
        assert in_role.get_session_token()["Credentials"]["Expiration"] == first["Credentials"]["Expiration"]
    assert error_code(sts.assume_role, RoleArn=ROLE, RoleSessionName="ci", Policy="{}") == "ValidationError"


def test_keys_cannot_change_while_the_cluster_runs(converted: Converted) -> None:
    with pytest.raises(ClusterFailed, match="run `orrery down` first"):
        converted.cluster.command("up", "--detach", "--set", "aws.root_secret_key=other")
    assert "already running" in converted.cluster.command("up", "--detach", "--set", f"aws.root_secret_key={KEY[1]}")


def test_the_secret_is_only_in_its_file(converted: Converted) -> None:
    folder = converted.cluster.folder
    for path in (folder / "state.json", *folder.glob("config/*.toml"), *folder.glob("logs/*")):
        assert KEY[1] not in path.read_text(), path
    assert KEY[1] not in (status := json.dumps(converted.cluster.status()))
    assert PASSWORD not in status


def test_a_restored_cluster_has_the_chosen_keys(converted: Converted, tmp_path: Path) -> None:
    converted.cluster.command("backup", str(tmp_path / "backups"))
    with closing(AwsCluster.restored(tmp_path / "backups", tmp_path / "restored", SERVICES)) as restored:
        assert restored.env["AWS_ACCESS_KEY_ID"] == KEY[0]
        assert_accepted(restored, KEY)
