"""The ordinary ways to delete data from each service. A case writes about 40 MB, and returns the deletion."""

import json
import os
import smtplib
import time
from base64 import encodebytes
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from opentelemetry.proto.collector.logs.v1 import logs_service_pb2, logs_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as etcd
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub, LeaseStub
from cluster.pb.orrery.scheduler.v1 import scheduler_pb2
from cluster.pb.orrery.scheduler.v1.scheduler_pb2_grpc import SchedulerStub
from tests.chaos.largest_inputs.clients import WAIT_S_MAX, Clients
from tests.chaos.largest_inputs.redis import _send as send_redis

VALUES = 200
VALUE_BYTES = 200_000
NAME = "bulk"
KEYS = [f"{NAME}-{number}" for number in range(VALUES)]
RETENTION_S = 30
SETTINGS = {
    "telemetry.traces.retention_s": RETENTION_S,
    "telemetry.logs.retention_s": RETENTION_S,
    "objects.lifecycle_day_s": 10,
    "tables.purge_delay_s": 0,
}
"""The settings that let data expire during a test."""

Deletion = Callable[[], object]


class Case(NamedTuple):
    service: str
    """The service whose data directory is measured."""
    write: Callable[[Clients], Deletion]


def _text() -> str:
    """Returns a value that compresses by only a quarter."""
    return encodebytes(os.urandom(VALUE_BYTES * 3 // 4)).decode()


def _topic(clients: Clients, how: str) -> Deletion:
    admin = AdminClient(clients.kafka())
    admin.create_topics([NewTopic(NAME, 1)])[NAME].result(WAIT_S_MAX)
    producer = Producer(clients.kafka())
    for _ in KEYS:
        producer.produce(NAME, os.urandom(VALUE_BYTES))
    assert producer.flush(WAIT_S_MAX) == 0

    def delete() -> None:
        if how == "topic":
            futures = admin.delete_topics([NAME])
        elif how == "records":
            futures = admin.delete_records([TopicPartition(NAME, 0, VALUES)])
        else:
            retention = ConfigEntry("retention.ms", "1000", incremental_operation=AlterConfigOpType.SET)
            futures = admin.incremental_alter_configs([ConfigResource("topic", NAME, incremental_configs=[retention])])
        for future in futures.values():
            future.result(WAIT_S_MAX)

    return delete


def _queue(clients: Clients, how: str) -> Deletion:
    sqs = clients.aws("sqs", "AWS_ENDPOINT_URL_SQS")
    url = sqs.create_queue(QueueName=NAME)["QueueUrl"]
    for _ in KEYS:
        sqs.send_message(QueueUrl=url, MessageBody=_text())

    def acknowledge() -> None:
        while messages := sqs.receive_message(QueueUrl=url, MaxNumberOfMessages=10).get("Messages"):
            for message in messages:
                sqs.delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])

    return acknowledge if how == "acknowledge" else partial(getattr(sqs, how), QueueUrl=url)


def _objects(clients: Clients, how: str) -> Deletion:
    s3 = clients.aws("s3", "AWS_ENDPOINT_URL")
    s3.create_bucket(Bucket=NAME)
    for key in KEYS:
        s3.put_object(Bucket=NAME, Key=key, Body=os.urandom(VALUE_BYTES))
    if how == "lifecycle":
        rules = [{"Status": "Enabled", "Filter": {"Prefix": ""}, "Expiration": {"Days": 1}}]
        return partial(s3.put_bucket_lifecycle_configuration, Bucket=NAME, LifecycleConfiguration={"Rules": rules})

    def delete() -> None:
        s3.delete_objects(Bucket=NAME, Delete={"Objects": [{"Key": key} for key in KEYS]})
        s3.delete_bucket(Bucket=NAME)

    return delete


def _upload(clients: Clients) -> Deletion:
    s3 = clients.aws("s3", "AWS_ENDPOINT_URL")
    s3.create_bucket(Bucket=NAME)
    upload = {"Bucket": NAME, "Key": NAME}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    for number in range(1, 6):
        s3.upload_part(**upload, PartNumber=number, Body=os.urandom(VALUES * VALUE_BYTES // 5))
    return partial(s3.abort_multipart_upload, **upload)


def _table(clients: Clients) -> Deletion:
    http = clients.http("PYICEBERG_CATALOG__DEFAULT__URI")
    http("POST", "/v1/namespaces", {"namespace": [NAME]})
    schema = {"type": "struct", "fields": [{"id": 1, "name": "a", "type": "string", "required": False}]}
    table = http("POST", f"/v1/namespaces/{NAME}/tables", {"name": NAME, "schema": schema})
    bucket, _, prefix = table["metadata"]["location"].removeprefix("s3://").partition("/")
    s3 = clients.aws("s3", "AWS_ENDPOINT_URL")
    for key in KEYS:
        s3.put_object(Bucket=bucket, Key=f"{prefix}/data/{key}.parquet", Body=os.urandom(VALUE_BYTES))
    return partial(http, "DELETE", f"/v1/namespaces/{NAME}/tables/{NAME}?purgeRequested=true")


def _kv(clients: Clients, how: str) -> Deletion:
    kv = clients.grpc("ETCDCTL_ENDPOINTS", KVStub)
    leases = clients.grpc("ETCDCTL_ENDPOINTS", LeaseStub)
    lease = leases.LeaseGrant(etcd.LeaseGrantRequest(TTL=RETENTION_S)).ID if how == "lease" else 0
    for key in KEYS:
        kv.Put(etcd.PutRequest(key=key.encode(), value=os.urandom(VALUE_BYTES), lease=lease))
    keys = {"key": f"{NAME}-".encode(), "range_end": f"{NAME}.".encode()}

    def delete() -> None:
        if how == "delete":
            kv.DeleteRange(etcd.DeleteRangeRequest(**keys))
        while (found := kv.Range(etcd.RangeRequest(**keys, count_only=True))).count:
            time.sleep(1)
        kv.Compact(etcd.CompactionRequest(revision=found.header.revision))

    return delete


def _cache(clients: Clients, commands: list[tuple]) -> Deletion:
    # The second half exceeds the log size at which the cache writes a snapshot file.
    for _ in range(2):
        send_redis(clients, *(("SET", key, os.urandom(VALUE_BYTES)) for key in KEYS))
    return partial(send_redis, clients, *commands)


def _items(clients: Clients, how: str) -> Deletion:
    dynamodb = clients.aws("dynamodb", "AWS_ENDPOINT_URL_DYNAMODB")
    dynamodb.create_table(
        TableName=NAME,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    expires = {"N": str(int(time.time()))}
    for key in KEYS:
        item = {"id": {"S": key}, "value": {"B": os.urandom(VALUE_BYTES)}, "expires": expires}
        dynamodb.put_item(TableName=NAME, Item=item)

    def delete() -> None:
        if how == "table":
            dynamodb.delete_table(TableName=NAME)
        elif how == "ttl":
            ttl = {"Enabled": True, "AttributeName": "expires"}
            dynamodb.update_time_to_live(TableName=NAME, TimeToLiveSpecification=ttl)
        else:
            for key in KEYS:
                dynamodb.delete_item(TableName=NAME, Key={"id": {"S": key}})

    return delete


def _index(clients: Clients, deleted_keys: list[str] | None) -> Deletion:
    http = clients.http("OPENSEARCH_URL", basic=True)

    def bulk(lines: list[dict]) -> None:
        body = "".join(json.dumps(line) + "\n" for line in lines).encode()
        response = http("POST", f"/{NAME}/_bulk?refresh=true", body, headers={"content-type": "application/x-ndjson"})
        assert not response["errors"]

    http("PUT", f"/{NAME}", {"mappings": {"properties": {"value": {"type": "text", "analyzer": "whitespace"}}}})
    for start in range(0, VALUES // 2, 20):  # The index doubles the size.
        lines = []
        for key in KEYS[start : start + 20]:
            lines += [{"index": {"_id": key}}, {"value": _text()}]
        bulk(lines)
    if deleted_keys is None:
        return partial(http, "DELETE", f"/{NAME}")
    return partial(bulk, [{"delete": {"_id": key}} for key in deleted_keys])


def _spans_and_logs(clients: Clients) -> Deletion:
    traces = clients.grpc("OTEL_EXPORTER_OTLP_ENDPOINT", trace_service_pb2_grpc.TraceServiceStub)
    logs = clients.grpc("OTEL_EXPORTER_OTLP_ENDPOINT", logs_service_pb2_grpc.LogsServiceStub)
    for _ in range(VALUES // 2):
        now_ns = time.time_ns()
        span = {"trace_id": os.urandom(16), "span_id": os.urandom(8), "name": NAME}
        span |= {"start_time_unix_nano": now_ns, "end_time_unix_nano": now_ns}
        span["attributes"] = [{"key": "value", "value": {"string_value": _text()}}]
        traces.Export(
            trace_service_pb2.ExportTraceServiceRequest(resource_spans=[{"scope_spans": [{"spans": [span]}]}])
        )
        record = {"time_unix_nano": now_ns, "body": {"string_value": _text()}}
        logs.Export(
            logs_service_pb2.ExportLogsServiceRequest(resource_logs=[{"scope_logs": [{"log_records": [record]}]}])
        )
    return partial(time.sleep, RETENTION_S)


def _schedules(clients: Clients) -> Deletion:
    scheduler = clients.grpc("ORRERY_SCHEDULER_ENDPOINTS", SchedulerStub)
    for key in KEYS:
        target = {"queue": {"name": NAME}}
        scheduler.Put(scheduler_pb2.Schedule(name=key, expression="at 2190-01-01", body=_text(), target=target))

    def delete() -> None:
        for key in KEYS:
            scheduler.Delete(scheduler_pb2.ScheduleRequest(name=key))

    return delete


def _mail(clients: Clients) -> Deletion:
    with smtplib.SMTP(clients.address("SMTP_URL"), local_hostname="localhost", timeout=WAIT_S_MAX) as smtp:
        smtp.login("root", clients.token)
        for key in KEYS:
            smtp.sendmail("from@example.com", "to@example.com", f"Subject: {key}\n\n{_text()}")
    return partial(clients.http("ORRERY_MAIL_URL"), "DELETE", "/api/v1/messages")


def _sns_topic(clients: Clients) -> Deletion:
    sns = clients.aws("sns", "AWS_ENDPOINT_URL_SNS")
    topic = sns.create_topic(Name=NAME)["TopicArn"]
    sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint="arn:aws:sqs:us-east-1:000000000000:missing")
    for _ in KEYS:
        sns.publish(TopicArn=topic, Message=_text())
    return partial(sns.delete_topic, TopicArn=topic)


CASES = {
    "broker-topic": Case("broker", partial(_topic, how="topic")),
    "broker-records": Case("broker", partial(_topic, how="records")),
    "broker-retention": Case("broker", partial(_topic, how="retention")),
    "broker-queue": Case("broker", partial(_queue, how="delete_queue")),
    "broker-purge": Case("broker", partial(_queue, how="purge_queue")),
    "broker-acknowledge": Case("broker", partial(_queue, how="acknowledge")),
    "objects-bucket": Case("objects", partial(_objects, how="bucket")),
    "objects-lifecycle": Case("objects", partial(_objects, how="lifecycle")),
    "objects-upload": Case("objects", _upload),
    "tables-purge": Case("objects", _table),
    "kv-delete": Case("kv", partial(_kv, how="delete")),
    "kv-lease": Case("kv", partial(_kv, how="lease")),
    "cache-flushall": Case("cache", partial(_cache, commands=[("FLUSHALL",)])),
    "cache-del": Case("cache", partial(_cache, commands=[("DEL", *KEYS)])),
    "cache-expiry": Case("cache", partial(_cache, commands=[("EXPIRE", key, 1) for key in KEYS])),
    "documents-table": Case("documents", partial(_items, how="table")),
    "documents-items": Case("documents", partial(_items, how="items")),
    "documents-ttl": Case("documents", partial(_items, how="ttl")),
    "search-index": Case("search", partial(_index, deleted_keys=None)),
    "search-documents": Case("search", partial(_index, deleted_keys=KEYS)),
    "search-most-documents": Case("search", partial(_index, deleted_keys=sorted({*KEYS} - {*KEYS[::20]}))),
    "telemetry-retention": Case("telemetry", _spans_and_logs),
    "scheduler-schedules": Case("scheduler", _schedules),
    "notifications-mail": Case("notifications", _mail),
    "notifications-topic": Case("notifications", _sns_topic),
}
