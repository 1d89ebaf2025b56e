"""The data that each release writes into its services, and the requests that read it back.

The archives are opened years after they were made, so nothing here may expire. That excludes registered instances
with health checks. A read returns JSON values without ports, paths or the current time.
"""

import hashlib
import json
import smtplib
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from typing import Any, NamedTuple
from urllib.parse import urlencode, urlsplit

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.conformance.clusters import wait_for
from tests.upgrade import search_data
from tests.upgrade.release import is_at_least
from tests.upgrade.stored.clients import REGION, TIMEOUT_S, Clients

BROKER = "ORRERY_BROKER_ENDPOINTS"
CONSUL = "CONSUL_HTTP_ADDR"
ETCD = "ETCDCTL_ENDPOINTS"
LOCK = "ORRERY_LOCK_ENDPOINTS"
OTLP = "OTEL_EXPORTER_OTLP_ENDPOINT"
RECORDS = (
    b'{"id": 1, "at": "2024-01-01T10:00:00+01:00"}',
    b'{"id": 2.0}',
    b'{"id": 3, "at": 1700000000000}',
    b'\0\0\0\0\1{"id": 4}',
    b'{"schema": null, "payload": {"id": 5}}',
    None,
)
"""Values that the mirrors of different releases decode differently."""
OBJECTS = {"inline": b"small", "blob": bytes(range(256)) * 1000}
LIBRARY = "#!lua name=library\nredis.register_function('answer', function() return 42 end)"
CACHE_COMMANDS = {
    "SET string value": "GET string",
    "SET expiring value EXAT 4102444800": "EXPIRETIME expiring",
    "RPUSH list a b c": "LRANGE list 0 -1",
    "SADD set a": "SMEMBERS set",
    "HSET hash field value": "HGETALL hash",
    "ZADD sorted 1.5 a 2 b": "ZRANGE sorted 0 -1 WITHSCORES",
    "XADD stream 1-1 field value": "XRANGE stream - +",
    "XGROUP CREATE stream group 0": "XLEN stream",
    "XREADGROUP GROUP group consumer STREAMS stream >": "XPENDING stream group",
}
"""Each write, with the command that reads its effect."""
QUEUE_ARN = f"arn:aws:sqs:{REGION}:000000000000:dead"
TRACE_ID = "0123456789abcdef" * 2
RULES = [
    {"ID": name, "Status": "Enabled", "Filter": {"Prefix": f"{name}/"}, "Expiration": {"Days": 1}}
    for name in ("misspelled", "valid")
]
RISKY_LIBRARIES = (
    "#!lua name=varargs\nlocal function f(a, b, c, d, ...) return d end "
    "redis.register_function('f', function() return f(1, 2, 3, 4) end)",
    "#!lua name=pattern\nstring.find('a', ('a?'):rep(6000)) redis.register_function('g', function() return 1 end)",
)
YEAR_2050_S = 2_524_608_000
FIFTY_YEARS_S = 50 * 365 * 86_400
LEASE = {"ID": "7"}


def encode(text: str) -> str:
    return b64encode(text.encode()).decode()


def write_kv(clients: Clients) -> None:
    for key, value in (("a", "first"), ("a", "second"), ("b", "kept"), ("c", "deleted")):
        clients.http(ETCD, "POST", "/v3/kv/put", {"key": encode(f"stored/{key}"), "value": encode(value)})
    clients.http(ETCD, "POST", "/v3/kv/deleterange", {"key": encode("stored/c")})


def read_kv(clients: Clients) -> Any:
    keys = {"key": encode("stored/"), "range_end": encode("stored0")}
    current = clients.http(ETCD, "POST", "/v3/kv/range", keys)["kvs"]
    first = clients.http(ETCD, "POST", "/v3/kv/range", keys | {"revision": current[0]["create_revision"]})["kvs"]
    return {"current": current, "first": first}


def write_lease(clients: Clients) -> None:
    clients.http(ETCD, "POST", "/v3/lease/grant", LEASE | {"TTL": FIFTY_YEARS_S})
    clients.http(ETCD, "POST", "/v3/kv/put", {"key": encode("leased"), "value": encode("held"), "lease": LEASE["ID"]})


def read_lease(clients: Clients) -> Any:
    lease = clients.http(ETCD, "POST", "/v3/lease/timetolive", LEASE | {"keys": True})
    pairs = clients.http(ETCD, "POST", "/v3/kv/range", {"key": encode("leased")})["kvs"]
    return {"granted_s": lease["grantedTTL"], "keys": lease["keys"], "pairs": pairs}


def write_lock(clients: Clients) -> None:
    clients.http(LOCK, "POST", "/v1/lock/locks/stored/acquire", {})
    clients.http(LOCK, "POST", "/v1/lock/locks/stored/force-release", {"who": "ann", "why": "stuck"})


def read_lock(clients: Clients) -> Any:
    return clients.http(LOCK, "GET", "/v1/lock/forced-releases")


def write_registry(clients: Clients) -> None:
    service = {"Name": "web", "ID": "web-1", "Address": "192.0.2.1", "Port": 80, "Tags": ["a"], "Meta": {"b": "c"}}
    clients.http(CONSUL, "PUT", "/v1/agent/service/register", service)


def read_registry(clients: Clients) -> Any:
    (instance,) = clients.http(CONSUL, "GET", "/v1/catalog/service/web")
    return [instance[f"Service{field}"] for field in ("ID", "Address", "Port", "Tags", "Meta")]


def produce(clients: Clients) -> None:
    producer = Producer(clients.kafka_settings | {"enable.idempotence": True})
    for number, value in enumerate(RECORDS):
        producer.produce("orders", value, str(number), headers={"header": "value"})
    assert producer.flush(TIMEOUT_S) == 0


def write_broker(clients: Clients) -> None:
    admin = AdminClient(clients.kafka_settings)
    admin.create_topics([NewTopic("orders", 1, config={"retention.ms": "-1"})])["orders"].result()
    produce(clients)
    with closing(Consumer(clients.kafka_settings | {"group.id": "readers"})) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", 0, 2)], asynchronous=False)


def read_broker(clients: Clients) -> Any:
    with closing(Consumer(clients.kafka_settings | {"group.id": "readers", "enable.auto.commit": False})) as consumer:
        partition = TopicPartition("orders", 0, 0)
        consumer.assign([partition])
        records = consumer.consume(len(RECORDS), TIMEOUT_S)
        (committed,) = consumer.committed([partition], TIMEOUT_S)
    described = [repr((each.offset(), each.timestamp(), each.key(), each.value(), each.headers())) for each in records]
    return {"records": described, "committed": committed.offset}


def write_sqs(clients: Clients) -> None:
    sqs = clients.aws("sqs")
    sqs.create_queue(QueueName="dead")
    redrive = json.dumps({"deadLetterTargetArn": QUEUE_ARN, "maxReceiveCount": 1})
    sqs.create_queue(QueueName="jobs", Attributes={"RedrivePolicy": redrive, "VisibilityTimeout": "7"})


def read_sqs(clients: Clients) -> Any:
    names = ["QueueArn", "RedrivePolicy", "VisibilityTimeout"]
    sqs = clients.aws("sqs", stored_region(clients))
    return sqs.get_queue_attributes(QueueUrl="jobs", AttributeNames=names)["Attributes"]


def write_messages(clients: Clients) -> None:
    """Sends SQS messages to queues without a retention limit, which only the broker's own API can configure."""
    sqs = clients.aws("sqs")
    sqs.create_queue(QueueName="kept")
    sqs.create_queue(QueueName="kept.fifo", Attributes={"FifoQueue": "true", "ContentBasedDeduplication": "true"})
    for queue in ("kept", "kept.fifo"):
        clients.http(BROKER, "PATCH", f"/v1/broker/queues/{queue}", {"ttl_ms": 0})
    attributes = {
        "text": {"DataType": "String", "StringValue": "é"},
        "number": {"DataType": "Number.int", "StringValue": "1"},
    }
    sqs.send_message(QueueUrl="kept", MessageBody="standard", MessageAttributes=attributes)
    for body in ("first", "second"):
        sqs.send_message(QueueUrl="kept.fifo", MessageBody=body, MessageGroupId="group")


def read_messages(clients: Clients) -> Any:
    """Receives the messages, and leaves them visible."""
    sqs = clients.aws("sqs", stored_region(clients))
    messages = []
    for queue, count in (("kept", 1), ("kept.fifo", 2)):
        response = sqs.receive_message(
            QueueUrl=queue,
            MaxNumberOfMessages=count,
            VisibilityTimeout=0,
            WaitTimeSeconds=20,
            MessageAttributeNames=["All"],
            AttributeNames=["SentTimestamp", "MessageGroupId", "MessageDeduplicationId", "SequenceNumber"],
        )
        messages += response["Messages"]
    for message in messages:
        del message["ReceiptHandle"]
    return messages


def stored_region(clients: Clients) -> str:
    """Returns the region of the queues, tables and schedules. Release 0.4 records none."""
    return "us-east-1" if clients.release == "0.4" else REGION


def write_objects(clients: Clients) -> None:
    s3 = clients.aws("s3")
    s3.create_bucket(Bucket="stored", CreateBucketConfiguration={"LocationConstraint": REGION})
    s3.put_bucket_versioning(Bucket="stored", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="stored", Key="inline", Body=b"replaced")
    for key, body in OBJECTS.items():
        s3.put_object(Bucket="stored", Key=key, Body=body, Metadata={"name": key})


def read_objects(clients: Clients) -> Any:
    s3 = clients.aws("s3")
    versions = []
    for version in s3.list_object_versions(Bucket="stored")["Versions"]:
        found = s3.get_object(Bucket="stored", Key=version["Key"], VersionId=version["VersionId"])
        digest = hashlib.sha256(found["Body"].read()).hexdigest()
        versions.append([version["Key"], version["VersionId"], found["ETag"], found["Metadata"], digest])
    return {"versions": versions, "region": s3.get_bucket_location(Bucket="stored")["LocationConstraint"]}


def write_gateway(clients: Clients) -> None:
    clients.command("gateway", "keys", "add", "partner", "--scope", "read")


def read_gateway(clients: Clients) -> Any:
    return json.loads(clients.command("gateway", "keys", "list", "--json"))


def write_cache(clients: Clients) -> None:
    for command in (*map(str.split, CACHE_COMMANDS), ("FUNCTION", "LOAD", LIBRARY)):
        reply = clients.redis(*command)
        assert not isinstance(reply, Exception), (command, reply)


def read_cache(clients: Clients) -> Any:
    return {read: repr(clients.redis(*read.split())) for read in (*CACHE_COMMANDS.values(), "FCALL answer 0")}


def write_users(clients: Clients) -> None:
    clients.command("users", "roles", "add", "limited")
    clients.command("users", "grants", "add", "limited", "kv", "*", "--deny", "--prefix", "secret")
    clients.command("users", "add", "ann", "--role", "limited")


def read_users(clients: Clients) -> Any:
    return [json.loads(clients.command("users", *kind, "list", "--json")) for kind in ((), ("roles",))]


def write_telemetry(clients: Clients) -> None:
    """Exports a span and two samples. The first sample is sealed into a block."""
    now_ns = time.time_ns()
    span = {"traceId": TRACE_ID, "spanId": TRACE_ID[:16], "name": "stored"}
    span |= {"startTimeUnixNano": str(now_ns), "endTimeUnixNano": str(now_ns + 1000)}
    clients.http(OTLP, "POST", "/v1/traces", {"resourceSpans": [{"scopeSpans": [{"spans": [span]}]}]})
    for value in (1, 2):
        metric = {"name": "stored", "gauge": {"dataPoints": [{"asInt": value, "timeUnixNano": str(time.time_ns())}]}}
        clients.http(OTLP, "POST", "/v1/metrics", {"resourceMetrics": [{"scopeMetrics": [{"metrics": [metric]}]}]})
        if value == 1:
            wait_for("a block is sealed", lambda: clients.has_metric("orrery_telemetry_tsdb_block_bytes"), TIMEOUT_S, 1)


def read_telemetry(clients: Clients) -> Any:
    query = urlencode({"query": "stored[30y]", "time": YEAR_2050_S})
    (series,) = clients.http("ORRERY_PROMETHEUS_URL", "GET", f"/api/v1/query?{query}")["data"]["result"]
    (trace,) = clients.http("ORRERY_JAEGER_URL", "GET", f"/api/traces/{TRACE_ID}")["data"]
    spans = [[span["operationName"], span["startTime"], span["duration"]] for span in trace["spans"]]
    return {"samples": series["values"], "spans": spans}


def write_scheduler(clients: Clients) -> None:
    scheduler = clients.aws("scheduler")
    scheduler.create_schedule_group(Name="stored")
    scheduler.create_schedule(
        Name="stored",
        GroupName="stored",
        ScheduleExpression="at(2100-01-01T00:00:00)",
        FlexibleTimeWindow={"Mode": "OFF"},
        Target={"Arn": QUEUE_ARN, "RoleArn": "arn:aws:iam::000000000000:role/scheduler", "Input": "input"},
    )


def read_scheduler(clients: Clients) -> Any:
    schedule = clients.aws("scheduler", stored_region(clients)).get_schedule(Name="stored", GroupName="stored")
    return [schedule[field] for field in ("Arn", "ScheduleExpression", "Target")]


def write_search(clients: Clients) -> None:
    has_first_format = clients.release == "0.4"
    clients.search.create_templates(search_data.TEMPLATE if has_first_format else search_data.SECOND_FORMAT_TEMPLATE)
    assert set(clients.search.load("legacy-old", search_data.DOCUMENTS)) == {201}


def read_search(clients: Clients) -> Any:
    *searches, aggregations = clients.search.results("legacy-old")
    return {"hits": [str([hit[:2] for hit in hits]) for hits in searches], "aggregations": aggregations}


def write_documents(clients: Clients) -> None:
    dynamodb = clients.aws("dynamodb")
    dynamodb.create_table(
        TableName="stored",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in ("id", "owner")],
        GlobalSecondaryIndexes=[
            {
                "IndexName": "owners",
                "KeySchema": [{"AttributeName": "owner", "KeyType": "HASH"}],
                "Projection": {"ProjectionType": "KEYS_ONLY"},
            }
        ],
        BillingMode="PAY_PER_REQUEST",
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "KEYS_ONLY"},
    )
    dynamodb.put_item(TableName="stored", Item={"id": {"S": "a"}, "owner": {"S": "ann"}, "size": {"N": "1.5"}})


def read_documents(clients: Clients) -> Any:
    dynamodb = clients.aws("dynamodb", stored_region(clients))
    return {
        "arn": dynamodb.describe_table(TableName="stored")["Table"]["TableArn"],
        "items": dynamodb.scan(TableName="stored")["Items"],
        "index": dynamodb.scan(TableName="stored", IndexName="owners")["Items"],
    }


def read_stream(clients: Clients) -> Any:
    """Returns the sequence numbers of the table's stream."""
    streams = clients.aws("dynamodbstreams", stored_region(clients))
    arn = streams.list_streams(TableName="stored")["Streams"][0]["StreamArn"]
    (shard,) = streams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"]
    start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
    records = streams.get_records(ShardIterator=start["ShardIterator"])["Records"]
    return [record["dynamodb"]["SequenceNumber"] for record in records]


def write_stream(clients: Clients) -> None:
    """Adds two records to the stream, and leaves the items unchanged."""
    dynamodb = clients.aws("dynamodb", stored_region(clients))
    dynamodb.put_item(TableName="stored", Item={"id": {"S": "temporary"}})
    dynamodb.delete_item(TableName="stored", Key={"id": {"S": "temporary"}})


def write_tables(clients: Clients) -> None:
    clients.command("tables", "mirror", "orders", "--schema", "id:long,at:timestamptz,payload:json", "--interval", "1")
    wait_for_rows(clients, len(RECORDS))


def wait_for_rows(clients: Clients, count: int) -> None:
    wait_for(f"the mirror has {count} rows", lambda: len(read_tables(clients)) == count, 300, every=1)


def read_tables(clients: Clients) -> Any:
    query = 'SELECT id, epoch("at") AS at_s, payload, _error FROM topics.orders ORDER BY _offset'
    return json.loads(clients.command("tables", "query", "--json", query))


def write_notifications(clients: Clients) -> None:
    sns = clients.aws("sns")
    topic = sns.create_topic(Name="stored")["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=QUEUE_ARN)
    url = urlsplit(clients.env["SMTP_URL"])
    with smtplib.SMTP(url.hostname, url.port, local_hostname="client", timeout=TIMEOUT_S) as smtp:
        smtp.login(url.username, url.password)
        smtp.sendmail("shop@example.test", "ann@example.test", b"Subject: Stored\r\n\r\nHello\r\n")


def read_notifications(clients: Clients) -> Any:
    (message,) = clients.http("ORRERY_MAIL_URL", "GET", "/api/v1/messages")["messages"]
    return {
        "subscriptions": clients.aws("sns").list_subscriptions()["Subscriptions"],
        "mail": [message[field] for field in ("ID", "Bcc", "Subject", "Snippet")],
    }


def write_rejected_input(clients: Clients) -> None:
    """Stores a lifecycle rule and Lua libraries that release 0.4 accepts, and that later ones treat differently."""

    def misspell_prefix(params: dict[str, Any], **_: object) -> None:
        params["body"] = params["body"].replace(b"<Prefix>misspelled/</Prefix>", b"<prefix>misspelled/</prefix>")

    s3 = clients.aws("s3", "us-east-1")
    s3.meta.events.register_first("before-call.s3.PutBucketLifecycleConfiguration", misspell_prefix)
    s3.create_bucket(Bucket="rules")
    s3.put_bucket_lifecycle_configuration(Bucket="rules", LifecycleConfiguration={"Rules": RULES})
    for library in RISKY_LIBRARIES:
        assert isinstance(clients.redis("FUNCTION", "LOAD", library), bytes)


class Part(NamedTuple):
    since: str
    """The first release that has this part."""
    write: Callable[[Clients], None]
    read: Callable[[Clients], Any]


PARTS = {
    "kv": Part("0.1", write_kv, read_kv),
    "lease": Part("0.1", write_lease, read_lease),
    "registry": Part("0.1", write_registry, read_registry),
    "lock": Part("0.2", write_lock, read_lock),
    "broker": Part("0.2", write_broker, read_broker),
    "objects": Part("0.2", write_objects, read_objects),
    "gateway": Part("0.2", write_gateway, read_gateway),
    "cache": Part("0.3", write_cache, read_cache),
    "users": Part("0.4", write_users, read_users),
    "sqs": Part("0.4", write_sqs, read_sqs),
    "messages": Part("0.4", write_messages, read_messages),
    "telemetry": Part("0.4", write_telemetry, read_telemetry),
    "scheduler": Part("0.4", write_scheduler, read_scheduler),
    "search": Part("0.4", write_search, read_search),
    "documents": Part("0.4", write_documents, read_documents),
    "stream": Part("0.4", write_stream, read_stream),
    "tables": Part("0.4", write_tables, read_tables),
    "notifications": Part("0.5", write_notifications, read_notifications),
}
"""PostgreSQL is missing, because its files take megabytes and open only with the same major version.
`tests/upgrade/test_postgres.py` has the previous release write them."""


def parts_of(release: str) -> dict[str, Part]:
    return {name: part for name, part in PARTS.items() if is_at_least(release, part.since)}
