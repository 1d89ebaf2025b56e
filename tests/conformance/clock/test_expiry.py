"""Each kind of expiry after an advance of the clock. No test waits: the advance returns when the work is done."""

import asyncio
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import urllib3
from botocore.exceptions import ClientError
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from cluster.clients.lock import Locks
from orrery.testing import Cluster
from runtime.real import EventLoopNet, SystemClock, SystemRandomness
from tests.conformance.clock.apis import TIMEOUT_S, Apis, Queue, Redis, call, encode, request
from tests.conformance.clusters import wait_for
from tests.unit.free_ports import AUTO_PORT_RANGE
from tests.waiting import until

SERVICES = "kv,lock,registry,broker,objects,cache,gateway,scheduler,documents,notifications,search"
ROUTES = """
[upstreams.application]
addresses = ["127.0.0.1:{port}"]

[[routes]]
path = "/cached"
cache = {{}}
upstream = "application"

[[routes]]
path = "/limited"
rate_limits = [{{quota = 1, window_s = 3600}}]
upstream = "application"
"""


class Application(BaseHTTPRequestHandler):
    """Numbers its responses to GET, and fails each SNS notification."""

    gets = 0
    posts: list[dict[str, str]] = []  # noqa: RUF012 - all requests share it

    def do_GET(self):
        Application.gets += 1
        self._respond(200, str(Application.gets).encode())

    def do_POST(self):
        message = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.posts.append(message)
        self._respond(500 if message["Type"] == "Notification" else 200, b"")

    def _respond(self, status, body):
        self.send_response(status)
        self.send_header("cache-control", "max-age=900")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture(scope="module")
def application_port():
    with ThreadingHTTPServer(("127.0.0.1", 0), Application) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


@pytest.fixture(scope="module")
def cluster(application_port, tmp_path_factory):
    routes = tmp_path_factory.mktemp("clock") / "routes.toml"
    routes.write_text(ROUTES.format(port=application_port))
    settings = {"gateway.routes_file": routes, "broker.group_delay_ms": 0}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
        with Cluster(SERVICES, settings=settings, timeout_s=180) as started:
            yield started


@pytest.fixture(scope="module")
def apis(cluster):
    return Apis(cluster.env)


@pytest.fixture
def advance(cluster):
    return cluster.advance_clock


@pytest.fixture
def kafka(cluster):
    return {"bootstrap.servers": cluster.env["ORRERY_KAFKA_BOOTSTRAP"], "log_level": 0}


def create_topic(kafka, name, **config):
    admin = AdminClient(kafka)
    admin.create_topics([NewTopic(name, 1, config=config)])[name].result(TIMEOUT_S)


# Cache


def test_cache_keys_and_hash_fields(apis, advance):
    apis.redis("EVAL", "for i = 1, 1000 do redis.call('SET', 'key' .. i, 1, 'EX', 900) end", 0)
    apis.redis("HSET", "hash", "short", 1, "lasting", 2)
    apis.redis("HEXPIRE", "hash", 900, "FIELDS", 1, "short")
    advance("10m")
    assert 0 < apis.redis("TTL", "key1") <= 300
    assert apis.redis("HLEN", "hash") == 2
    advance("5m")
    assert apis.redis("DBSIZE") == 1
    assert apis.redis("HKEYS", "hash") == ["lasting"]


def test_the_cache_publishes_an_expiry_and_reports_the_advanced_time(apis, advance):
    apis.redis("CONFIG", "SET", "notify-keyspace-events", "Ex")
    with closing(Redis(apis.env["REDIS_URL"])) as subscriber:
        subscriber("SUBSCRIBE", "__keyevent@0__:expired")
        apis.redis("SET", "session", 1, "EX", 900)
        before_s = int(apis.redis("TIME")[0])
        advance(900)
        assert subscriber.receive()[2] == "session"
    assert int(apis.redis("TIME")[0]) >= before_s + 900


def test_a_pending_stream_entry_becomes_idle(apis, advance):
    apis.redis("XGROUP", "CREATE", "jobs", "workers", "0", "MKSTREAM")
    apis.redis("XADD", "jobs", "*", "job", 1)
    apis.redis("XREADGROUP", "GROUP", "workers", "dead", "STREAMS", "jobs", ">")
    claim = ("XAUTOCLAIM", "jobs", "workers", "alive", 900_000, "0")
    assert apis.redis(*claim)[1] == []
    advance("15m")
    assert len(apis.redis(*claim)[1]) == 1


# Leases, locks and checks


def test_an_etcd_lease_expires_unless_it_is_renewed(apis, advance):
    apis.put_with_lease("abandoned", 900)
    renewed = apis.put_with_lease("renewed", 900)
    advance("10m")
    assert 0 < int(apis.etcd("lease/timetolive", ID=renewed)["TTL"]) <= 300
    apis.etcd("lease/keepalive", ID=renewed)
    advance("5m")
    assert not apis.has_key("abandoned")
    assert apis.has_key("renewed")


def test_an_etcd_election_passes_to_the_next_candidate(apis, advance):
    def campaign(value, ttl_s):
        lease = apis.etcd("lease/grant", TTL=ttl_s)["ID"]
        return apis.etcd("election/campaign", name=encode("primary"), lease=lease, value=encode(value))

    campaign("first", 900)
    with ThreadPoolExecutor(1) as pool:
        second = pool.submit(campaign, "second", 3600)
        candidates = {"key": encode("primary/"), "range_end": encode("primary0")}
        wait_for("both campaign", lambda: apis.etcd("kv/range", **candidates)["count"] == "2", TIMEOUT_S)
        advance("15m")
        second.result(TIMEOUT_S)
    assert apis.etcd("election/leader", name=encode("primary"))["kv"]["value"] == encode("second")


def test_a_lock_is_free_after_its_ttl(apis, advance):
    url = f"{apis.env['ORRERY_LOCK_ENDPOINTS']}/v1/lock/locks/nightly/acquire"
    attempt = {"ttl_s": 900, "wait_ms_max": 0}
    call("POST", url, attempt)
    advance("10m")
    assert request("POST", url, attempt).status != 200
    advance("6m")
    call("POST", url, attempt)


async def test_a_session_loses_a_lock_at_its_hold_limit_and_all_locks_at_its_ttl(apis, advance):
    endpoints = [apis.env["ORRERY_LOCK_ENDPOINTS"]]
    async with Locks(
        endpoints, clock=SystemClock(), random=SystemRandomness(), net=EventLoopNet(), ttl_s=3600
    ) as locks:
        limited = await locks.acquire("limited", hold_s_max=900)
        lasting = await locks.acquire("lasting")
        await asyncio.to_thread(advance, "10m")
        assert await locks.inspect("limited")
        await asyncio.to_thread(advance, "5m")
        assert not await locks.inspect("limited")
        await until(lambda: not limited.is_held)
        assert lasting.is_held
        await asyncio.to_thread(advance, "1h")
        assert not await locks.inspect("lasting")
        await until(lambda: not lasting.is_held)


def test_a_ttl_check_becomes_critical_and_its_instance_is_deregistered(apis, advance):
    def statuses():
        return [check["Status"] for check in apis.consul("GET", "health/checks/worker")]

    check = {"TTL": "15m", "Status": "passing", "DeregisterCriticalServiceAfter": "1h"}
    apis.consul("PUT", "agent/service/register", {"Name": "worker", "Check": check})
    advance("10m")
    assert statuses() == ["passing"]
    advance("5m")
    assert statuses() == ["critical"]
    advance("1h")
    assert apis.consul("GET", "catalog/service/worker") == []


def test_the_nodes_stay_registered_and_keep_their_leaders(cluster, apis, advance):
    def checks():
        return {check["CheckID"]: check for check in apis.consul("GET", "health/checks/cache")}

    wait_for("the cache passes", lambda: apis.consul("GET", "health/service/cache?passing"), TIMEOUT_S)
    before = checks()
    advance("30d")
    assert checks() == before
    assert {row["state"] for row in cluster.status()} == {"running"}


# SQS


def test_a_visibility_timeout(apis, advance):
    queue = Queue(apis, "visibility", VisibilityTimeout="900")
    queue.send("a")
    assert queue.receive() == ["a"]
    advance("10m")
    assert queue.receive() == []
    advance("5m")
    assert queue.receive() == ["a"]


def test_a_delay(apis, advance):
    queue = Queue(apis, "delay")
    queue.send("a", DelaySeconds=900)
    advance("10m")
    assert queue.receive() == []
    advance("5m")
    assert queue.receive() == ["a"]


def test_the_retention_of_messages(apis, advance):
    queue = Queue(apis, "retention", MessageRetentionPeriod="900")
    queue.send("old")
    advance("10m")
    queue.send("new")
    advance("5m2s")
    assert queue.receive() == ["new"]


def test_a_dead_letter_has_arrived(apis, advance):
    dead = Queue(apis, "dead")
    policy = json.dumps({"deadLetterTargetArn": dead.arn, "maxReceiveCount": 1})
    queue = Queue(apis, "poisoned", VisibilityTimeout="900", RedrivePolicy=policy)
    queue.send("a")
    assert queue.receive() == ["a"]
    advance("15m")
    assert dead.receive() == ["a"]


def test_the_deduplication_interval(apis, advance):
    queue = Queue(apis, "once.fifo", FifoQueue="true", ContentBasedDeduplication="true")
    queue.send("a", MessageGroupId="g")
    queue.send("a", MessageGroupId="g")
    advance("6m")
    queue.send("a", MessageGroupId="g")
    assert queue.receive() == ["a", "a"]


# Kafka


def test_the_retention_of_records(kafka, advance):
    create_topic(kafka, "events", **{"retention.ms": "900000", "message.timestamp.type": "LogAppendTime"})
    producer = Producer(kafka)
    producer.produce("events", b"a")
    assert producer.flush(TIMEOUT_S) == 0
    with closing(Consumer({**kafka, "group.id": "reader"})) as consumer:
        advance("10m")
        assert consumer.get_watermark_offsets(TopicPartition("events", 0), TIMEOUT_S) == (0, 1)
        advance("6m")
        assert consumer.get_watermark_offsets(TopicPartition("events", 0), TIMEOUT_S) == (1, 1)


def test_a_transaction_times_out(kafka, advance):
    create_topic(kafka, "payments")
    producer = Producer({**kafka, "transactional.id": "slow", "transaction.timeout.ms": 600_000})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("payments", b"a")
    assert producer.flush(TIMEOUT_S) == 0
    advance("10m")
    with pytest.raises(KafkaException, match=r"(?i)fenced|epoch"):
        producer.commit_transaction(TIMEOUT_S)


def test_a_silent_consumer_leaves_its_group_and_its_offsets_expire(kafka, advance):
    create_topic(kafka, "orders")
    admin = AdminClient(kafka)
    silent = {"session.timeout.ms": 900_000, "heartbeat.interval.ms": 300_000, "max.poll.interval.ms": 900_000}
    settings = {**kafka, "group.id": "billing", "enable.auto.commit": False}

    def member_count():
        return len(admin.describe_consumer_groups(["billing"])["billing"].result(TIMEOUT_S).members)

    def committed():
        with closing(Consumer(settings)) as reader:
            return reader.committed([TopicPartition("orders", 0)], TIMEOUT_S)[0].offset

    with closing(Consumer({**settings, **silent})) as consumer:
        consumer.subscribe(["orders"])
        wait_for("the consumer has joined", lambda: consumer.poll(0.01) or consumer.assignment(), TIMEOUT_S)
        consumer.commit(offsets=[TopicPartition("orders", 0, 7)], asynchronous=False)
        advance("10m")
        assert member_count() == 1
        advance("6m")
        assert member_count() == 0
        assert committed() == 7
        advance("8d")
        assert committed() < 0


# Schedules and SNS


def test_a_schedule_has_reached_a_queue_through_a_topic(apis, advance):
    queue = Queue(apis, "reminders")
    sns = apis.aws("sns")
    topic = sns.create_topic(Name="reminders")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn, Attributes={"RawMessageDelivery": "true"})
    apis.schedule("reminder", apis.at(900), topic)
    advance("10m")
    assert queue.receive() == []
    advance("1h")
    assert queue.receive() == ["reminder"]


def test_each_run_of_a_recurring_schedule_starts_up_to_a_limit(apis, advance):
    queue = Queue(apis, "ticks", VisibilityTimeout="43200")
    apis.schedule("tick", "rate(1 hour)", queue.arn)
    advance("30m")
    queue.receive()
    advance("5h")
    assert queue.receive() == ["tick"] * 5
    advance("365d")
    # The missed runs start once. Under load, the limit on the wait for deliveries can end the advance earlier.
    assert 1 <= len(queue.receive()) <= 102
    apis.aws("scheduler").delete_schedule(Name="tick")


def test_the_deduplication_interval_of_a_topic(apis, advance):
    sns = apis.aws("sns")
    attributes = {"FifoTopic": "true", "ContentBasedDeduplication": "true"}
    topic = sns.create_topic(Name="once.fifo", Attributes=attributes)["TopicArn"]

    def publish():
        return sns.publish(TopicArn=topic, Message="a", MessageGroupId="g")["SequenceNumber"]

    first = publish()
    assert publish() == first
    advance("6m")
    assert publish() != first


def test_an_sns_retry(apis, advance, application_port):
    def attempts():
        return sum(post["Type"] == "Notification" for post in Application.posts)

    sns = apis.aws("sns")
    topic = sns.create_topic(Name="hooks")["TopicArn"]
    policy = json.dumps({"healthyRetryPolicy": {"numRetries": 1, "minDelayTarget": 900, "maxDelayTarget": 900}})
    endpoint = f"http://127.0.0.1:{application_port}/"
    sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=endpoint, Attributes={"DeliveryPolicy": policy})
    wait_for("the confirmation arrives", lambda: Application.posts, TIMEOUT_S)
    sns.confirm_subscription(TopicArn=topic, Token=Application.posts[0]["Token"])
    sns.publish(TopicArn=topic, Message="a")
    advance(0)
    advance("5m")
    assert attempts() == 1
    advance("15m")
    assert attempts() == 2


# DynamoDB, S3, search and the gateway


def test_an_item_ttl(apis, advance):
    dynamodb = apis.put_expiring_item("sessions", 900)
    advance("10m")
    assert dynamodb.scan(TableName="sessions", ConsistentRead=True)["Count"] == 1
    advance("5m")
    assert dynamodb.scan(TableName="sessions", ConsistentRead=True)["Count"] == 0


def test_an_idempotency_token(apis, advance):
    dynamodb = apis.put_expiring_item("counters", 3600)
    item = {"TableName": "counters", "Key": {"id": {"S": "a"}}}
    update = {**item, "UpdateExpression": "ADD hits :one", "ExpressionAttributeValues": {":one": {"N": "1"}}}

    def increment():
        dynamodb.transact_write_items(TransactItems=[{"Update": update}], ClientRequestToken="once")
        return dynamodb.get_item(**item, ConsistentRead=True)["Item"]["hits"]["N"]

    assert increment() == "1"
    advance("5m")
    assert increment() == "1"
    advance("15m")
    assert increment() == "2"


def test_lifecycle_rules_and_their_events(apis, advance):
    s3 = apis.aws("s3")
    queue = Queue(apis, "expirations")
    s3.create_bucket(Bucket="logs")
    rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Days": 30}}
    rule["AbortIncompleteMultipartUpload"] = {"DaysAfterInitiation": 30}
    s3.put_bucket_lifecycle_configuration(Bucket="logs", LifecycleConfiguration={"Rules": [rule]})
    target = {"QueueArn": queue.arn, "Events": ["s3:LifecycleExpiration:*"]}
    s3.put_bucket_notification_configuration(Bucket="logs", NotificationConfiguration={"QueueConfigurations": [target]})
    s3.put_object(Bucket="logs", Key="old", Body=b"a")
    s3.create_multipart_upload(Bucket="logs", Key="unfinished")
    advance("29d")
    s3.put_object(Bucket="logs", Key="new", Body=b"a")
    assert s3.list_objects_v2(Bucket="logs")["KeyCount"] == 2
    advance("2d")
    assert [entry["Key"] for entry in s3.list_objects_v2(Bucket="logs")["Contents"]] == ["new"]
    assert "Uploads" not in s3.list_multipart_uploads(Bucket="logs")
    assert any("LifecycleExpiration:Delete" in body for body in queue.receive())


def test_an_object_lock(apis, advance):
    s3 = apis.aws("s3")
    s3.create_bucket(Bucket="archive", ObjectLockEnabledForBucket=True)
    until_date = datetime.fromtimestamp(apis.now_s() + 900, UTC)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until_date}
    version = s3.put_object(Bucket="archive", Key="a", Body=b"a", **lock)["VersionId"]
    with pytest.raises(ClientError, match="AccessDenied"):
        s3.delete_object(Bucket="archive", Key="a", VersionId=version)
    advance("15m")
    s3.delete_object(Bucket="archive", Key="a", VersionId=version)


def test_signatures_keep_real_time(apis, advance):
    s3 = apis.aws("s3")
    s3.create_bucket(Bucket="signed")
    url = s3.generate_presigned_url("get_object", {"Bucket": "signed", "Key": "a"}, ExpiresIn=900)
    form = s3.generate_presigned_post("signed", "a", ExpiresIn=900)
    advance("1d")
    assert urllib3.request("POST", form["url"], fields={**form["fields"], "file": ("a", b"a")}).status == 204
    response = request("GET", url)
    assert response.data == b"a"
    assert apis.now_s() - time.time() > 86_000


def test_a_scroll(apis, advance):
    url = apis.env["OPENSEARCH_URL"]
    assert request("PUT", f"{url}/planets/_doc/1?refresh=true", {"name": "Mars"}).status == 201
    scroll = {"scroll": "15m", "scroll_id": call("POST", f"{url}/planets/_search?scroll=15m", {})["_scroll_id"]}
    advance("10m")
    call("POST", f"{url}/_search/scroll", scroll)
    advance("15m")
    assert request("POST", f"{url}/_search/scroll", scroll).status == 404


def test_a_point_in_time(apis, advance):
    url = apis.env["OPENSEARCH_URL"]
    assert request("PUT", f"{url}/moons/_doc/1?refresh=true", {"name": "Io"}).status == 201
    point = call("POST", f"{url}/moons/_search/point_in_time?keep_alive=15m")["pit_id"]
    search = {"pit": {"id": point, "keep_alive": "15m"}}
    advance("10m")
    call("POST", f"{url}/_search", search)
    advance("16m")
    assert request("POST", f"{url}/_search", search).status == 404


def test_a_cached_response(apis, advance):
    url = f"{apis.env['ORRERY_GATEWAY_URL']}/cached"
    first = call("GET", url)
    advance("10m")
    assert call("GET", url) == first
    advance("5m")
    assert call("GET", url) > first


def test_a_rate_limit(apis, advance):
    url = f"{apis.env['ORRERY_GATEWAY_URL']}/limited"
    call("GET", url)
    assert request("GET", url).status == 429
    advance("2h")
    call("GET", url)
