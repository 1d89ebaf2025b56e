"""Buckets keep their regions and settings through an upgrade from release 0.4, a restore and a rollback."""

from contextlib import closing

import botocore.session
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from tests.conformance.backup.commands import SMALL, environment, orrery
from tests.conformance.clusters import ORRERY, OrreryCluster, free_block
from tests.upgrade.release import make_release, release_skip_reason

RELEASE = "0.4"
TAGS = [{"Key": "team", "Value": "web"}]
RULE = {"ID": "cold", "Status": "Enabled", "Filter": {}, "Transitions": [{"Days": 0, "StorageClass": "GLACIER"}]}

pytestmark = pytest.mark.timeout(400)


def connect(env, service="s3"):
    session = botocore.session.Session()
    session.set_credentials(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])
    url = env["AWS_ENDPOINT_URL"]
    # The host of S3 Control does not resolve.
    config = Config(proxies={"http": url} if service == "s3control" else {})
    return session.create_client(service, "eu-west-1", endpoint_url=url, config=config)


def create(s3, name):
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    s3.put_object(Bucket=name, Key="a", Body=b"a")


def test_regions_and_settings_survive(tmp_path):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    old = make_release(RELEASE).orrery
    folder = tmp_path / "cluster"
    restored = tmp_path / "restored"
    with closing(OrreryCluster(folder, services="objects", options=SMALL, orrery=old)) as cluster:
        env = environment(folder, old)
        create(s3 := connect(env), "old")
        cluster.command("down")
        cluster.orrery = ORRERY
        cluster.command("up", "--detach")
        create(s3, "new")
        s3.put_bucket_metrics_configuration(Bucket="new", Id="all", MetricsConfiguration={"Id": "all"})
        connect(env, "s3control").tag_resource(AccountId="0" * 12, ResourceArn="arn:aws:s3:::new", Tags=TAGS)
        cluster.command("backup", str(tmp_path / "repository"))
        cluster.command("down")
        cluster.orrery = old
        cluster.command("up", "--detach")
        assert s3.get_object(Bucket="new", Key="a")["Body"].read() == b"a"

    orrery("restore", tmp_path / "repository", "--data-dir", restored, "--port-base", free_block())
    try:
        orrery("up", "--detach", "--data-dir", restored)
        s3 = connect(environment(restored))
        assert [s3.head_bucket(Bucket=name)["BucketRegion"] for name in ("old", "new")] == ["us-east-1", "eu-west-1"]
        assert s3.get_bucket_tagging(Bucket="new")["TagSet"] == TAGS
        assert s3.get_bucket_metrics_configuration(Bucket="new", Id="all")["MetricsConfiguration"] == {"Id": "all"}
    finally:
        orrery("down", "--data-dir", restored)


def test_tags_and_transitions_wait_for_the_last_older_member(tmp_path):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    old = make_release(RELEASE).orrery
    with closing(OrreryCluster(tmp_path, services="objects", orrery=old)) as cluster:
        env = environment(tmp_path, old)
        nodes = {
            node.name: env | {"AWS_ENDPOINT_URL": str(node.endpoints["s3"])}
            for node in cluster_nodes(ClusterDirectory(str(tmp_path)).require_state())
            if node.service.name == "objects"
        }
        first, *_, last = nodes
        s3 = connect(nodes[first])
        control = connect(nodes[first], "s3control")
        other = connect(nodes[last])
        resource = {"AccountId": "0" * 12, "ResourceArn": "arn:aws:s3:::new"}

        def upgrade(*names):
            cluster.orrery = ORRERY
            for name in names:
                cluster.command("stop", name)
                cluster.command("start", name, "--wait", "60")

        upgrade(*list(nodes)[:-1])
        create(s3, "new")
        s3.put_bucket_metrics_configuration(Bucket="new", Id="all", MetricsConfiguration={"Id": "all"})
        with pytest.raises(ClientError, match="MethodNotAllowed"):
            control.tag_resource(**resource, Tags=TAGS)
        with pytest.raises(ClientError, match="NotImplemented"):
            s3.put_bucket_lifecycle_configuration(Bucket="new", LifecycleConfiguration={"Rules": [RULE]})
        other.put_bucket_versioning(Bucket="new", VersioningConfiguration={"Status": "Enabled"})
        assert other.get_object(Bucket="new", Key="a")["Body"].read() == b"a"

        upgrade(last)
        control.tag_resource(**resource, Tags=TAGS)
        s3.put_bucket_lifecycle_configuration(Bucket="new", LifecycleConfiguration={"Rules": [RULE]})
        assert other.get_bucket_tagging(Bucket="new")["TagSet"] == TAGS
        assert other.get_bucket_location(Bucket="new")["LocationConstraint"] == "eu-west-1"
        assert other.get_bucket_metrics_configuration(Bucket="new", Id="all")["MetricsConfiguration"] == {"Id": "all"}
