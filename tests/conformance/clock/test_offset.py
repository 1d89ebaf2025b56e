"""The interfaces of the clock, and its offset across resets, restarts and backups."""

import json
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from orrery.main import main
from orrery.testing import Cluster, ClusterError
from tests.conformance.clock.apis import TIMEOUT_S, Apis, Queue, call, request
from tests.conformance.clusters import ClusterFailed, OrreryCluster
from tests.unit.free_ports import AUTO_PORT_RANGE

SERVICES = "kv,lock,cache,broker,objects,documents,scheduler"
SMALL = ("--profile", "small")


@pytest.fixture(autouse=True)
def port_range(monkeypatch):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)


def apis_of(cluster):
    return Apis(json.loads(cluster.command("env", "--json")))


def test_the_command_the_fixture_and_the_api_move_one_clock(capsys):
    with Cluster(["cache"]) as cluster:
        apis = Apis(cluster.env)
        assert main(["clock", "advance", "1d15m", "--data-dir", cluster.data_dir]) == 0
        assert "1d15m0s ahead" in capsys.readouterr().out
        cluster.advance_clock(timedelta(seconds=60))
        assert apis.clock({"advance": "30s"}).status == 200
        assert apis.clock({"advance": 10}).json()["offset_s"] == 87_400
        for invalid in ("-1s", -1, "15", "soon", "", "40000d", 1e300, None):
            assert apis.clock({"advance": invalid}).status == 400, invalid
        assert request("POST", f"{cluster.env['ORRERY_FAULTS_URL']}/clock", {"advance": 1}, "wrong").status == 403
        with pytest.raises(ClusterError, match="cannot go back"):
            cluster.advance_clock(-1)
        assert main(["clock", "show", "--json", "--data-dir", cluster.data_dir]) == 0
        reading = json.loads(capsys.readouterr().out)
        assert reading["offset_s"] == 87_400
        assert reading["now"] == pytest.approx(time.time() + 87_400, abs=600)


def test_a_reset_returns_to_real_time_unless_it_keeps_data():
    with Cluster(["kv", "cache"]) as cluster:
        apis = Apis(cluster.env)
        for _ in range(3):  # The later resets switch to a standby.
            cluster.advance_clock("1h")
            assert apis.offset_s() == 3600
            cluster.reset()
        cluster.advance_clock("1h")
        cluster.reset(keep=["cache"])
        assert apis.offset_s() == 3600
        cluster.reset(keep=["kv"])
        assert apis.offset_s() == 3600
        cluster.reset()
        assert apis.offset_s() == 0


def test_a_cluster_of_several_processes_refuses():
    with Cluster(["cache"], profile="standard") as cluster:
        with pytest.raises(ClusterError, match="--profile small"):
            cluster.advance_clock("1s")
        response = Apis(cluster.env).clock({"advance": "1s", "yes": True})
        assert response.status == 409
        assert b"--profile small" in response.data


def kafka_of(apis):
    return {"bootstrap.servers": apis.env["ORRERY_KAFKA_BOOTSTRAP"], "log_level": 0}


def store_data_for_an_hour(apis):
    """Stores data that expires in an hour, and an object and an upload that last one to two days."""
    apis.redis("SET", "session", 1, "EX", 3600)
    apis.redis("HSET", "hash", "field", 1)
    apis.redis("HEXPIRE", "hash", 3600, "FIELDS", 1, "field")
    apis.redis("XGROUP", "CREATE", "stream", "workers", "0", "MKSTREAM")
    apis.redis("XADD", "stream", "*", "job", 1)
    apis.redis("XREADGROUP", "GROUP", "workers", "dead", "STREAMS", "stream", ">")
    apis.put_with_lease("leader", 3600)
    call("POST", f"{apis.env['ORRERY_LOCK_ENDPOINTS']}/v1/lock/locks/nightly/acquire", {"ttl_s": 3600})
    queue = Queue(apis, "jobs", VisibilityTimeout="3600")
    queue.send("retried")
    assert queue.receive() == ["retried"]
    apis.schedule("scheduled", apis.at(3600), queue.arn)
    Queue(apis, "retained", MessageRetentionPeriod="3600").send("old")
    policy = json.dumps({"deadLetterTargetArn": queue.arn, "maxReceiveCount": 1})
    poisoned = Queue(apis, "poisoned", VisibilityTimeout="3600", RedrivePolicy=policy)
    poisoned.send("dead")
    assert poisoned.receive() == ["dead"]
    admin = AdminClient(kafka_of(apis))
    admin.create_topics([NewTopic("events", 1, config={"retention.ms": "3600000"})])["events"].result(TIMEOUT_S)
    producer = Producer(kafka_of(apis))
    producer.produce("events", b"a")
    assert producer.flush(TIMEOUT_S) == 0
    apis.put_expiring_item("sessions", 3600)
    s3 = apis.aws("s3")
    s3.create_bucket(Bucket="logs")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    rule["AbortIncompleteMultipartUpload"] = {"DaysAfterInitiation": 1}
    s3.put_bucket_lifecycle_configuration(Bucket="logs", LifecycleConfiguration={"Rules": [rule]})
    s3.put_object(Bucket="logs", Key="a", Body=b"a")
    s3.create_multipart_upload(Bucket="logs", Key="unfinished")
    s3.create_bucket(Bucket="archive", ObjectLockEnabledForBucket=True)
    until = datetime.fromtimestamp(apis.now_s() + 3600, UTC)
    s3.put_object(Bucket="archive", Key="a", Body=b"a", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)


def assert_that_ten_minutes_remain(cluster):
    apis = apis_of(cluster)
    queue = Queue(apis, "jobs")
    retained = Queue(apis, "retained")
    s3 = apis.aws("s3")
    (locked,) = s3.list_object_versions(Bucket="archive")["Versions"]
    claim = ("XAUTOCLAIM", "stream", "workers", "alive", 3_600_000, "0")

    def record_count():
        with closing(Consumer({**kafka_of(apis), "group.id": "reader"})) as consumer:
            low, high = consumer.get_watermark_offsets(TopicPartition("events", 0), TIMEOUT_S)
        return high - low

    def message_count():
        described = retained.sqs.get_queue_attributes(QueueUrl=retained.url, AttributeNames=["All"])
        return int(described["Attributes"]["ApproximateNumberOfMessages"])

    def counts():
        return {
            "keys": apis.redis("DBSIZE"),
            "leases": len(apis.etcd("lease/leases").get("leases", ())),  # One is the lock's.
            "items": apis.aws("dynamodb").scan(TableName="sessions", ConsistentRead=True)["Count"],
            "records": record_count(),
            "messages": message_count(),
        }

    assert apis.offset_s() == 3000
    assert counts() == {"keys": 3, "leases": 2, "items": 1, "records": 1, "messages": 1}
    assert queue.receive() == []
    assert apis.redis(*claim)[1] == []
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(Bucket="archive", Key="a", VersionId=locked["VersionId"])
    assert apis.clock({"advance": "11m", "yes": True}).status == 200
    assert counts() == {"keys": 1, "leases": 0, "items": 0, "records": 0, "messages": 0}  # The stream remains.
    assert sorted(queue.receive()) == ["dead", "delayed", "retried", "scheduled"]
    assert len(apis.redis(*claim)[1]) == 1
    s3.delete_object(Bucket="archive", Key="a", VersionId=locked["VersionId"])
    assert len(s3.list_multipart_uploads(Bucket="logs")["Uploads"]) == 1
    assert s3.list_objects_v2(Bucket="logs")["KeyCount"] == 1
    assert apis.clock({"advance": "2d", "yes": True}).status == 200
    assert s3.list_objects_v2(Bucket="logs")["KeyCount"] == 0
    assert "Uploads" not in s3.list_multipart_uploads(Bucket="logs")


def test_time_does_not_go_back_after_a_restart_or_a_restore(tmp_path):
    backups = str(tmp_path / "backups")
    with closing(OrreryCluster(tmp_path / "original", services=SERVICES, options=SMALL)) as original:
        apis = apis_of(original)
        store_data_for_an_hour(apis)
        with pytest.raises(ClusterFailed, match="--yes"):
            original.command("clock", "advance", "1h")
        assert apis.clock({"advance": "1h"}).status == 428
        original.command("clock", "advance", "50m", "--yes")
        Queue(apis, "jobs").send("delayed", DelaySeconds=600)
        original.command("backup", backups)
        original.command("kill", "kv-1")
        original.command("start", "kv-1")
        assert_that_ten_minutes_remain(original)
    folder = tmp_path / "restored"
    assert main(["restore", backups, "--data-dir", str(folder), "--port-base", str(original.port_base)]) == 0
    with closing(OrreryCluster(folder, services=SERVICES, options=SMALL)) as restored:
        assert_that_ten_minutes_remain(restored)
