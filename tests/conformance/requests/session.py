"""The calls of the clients that `make clients` installs. Arguments: the name of a function, and a `Target` as JSON.

Each function imports its client, because a process makes one call and all imports together take seconds.
"""

import json
import sys
from contextlib import suppress

from tests.conformance.requests.target import CANARY, TIMEOUT_S, Login, Target

ACCOUNT = "000000000000"
QUEUE_ARN = f"arn:aws:sqs:us-east-1:{ACCOUNT}:jobs"


def aws(target: Target, service: str):
    import boto3
    from botocore.config import Config

    return boto3.client(
        service,
        endpoint_url=target.url,
        region_name="us-east-1",
        aws_access_key_id=target.login.access_key_id,
        aws_secret_access_key=target.login.secret_access_key,
        config=Config(read_timeout=TIMEOUT_S, retries={"total_max_attempts": 1}),
    )


def create_bucket(target: Target) -> None:
    aws(target, "s3").create_bucket(Bucket="invoices")


def put_object(target: Target) -> None:
    aws(target, "s3").put_object(Bucket="invoices", Key="7.pdf", Body=CANARY, Metadata={"note": CANARY})


def notify_of_table_files(target: Target) -> None:
    """Sends an event to the queue for each file that the tables service writes."""
    rules = {"QueueConfigurations": [{"QueueArn": QUEUE_ARN, "Events": ["s3:ObjectCreated:*"]}]}
    aws(target, "s3").put_bucket_notification_configuration(Bucket="warehouse", NotificationConfiguration=rules)


def assume_role(target: Target) -> None:
    aws(target, "sts").assume_role(RoleArn=f"arn:aws:iam::{ACCOUNT}:role/staff", RoleSessionName="backup")


def create_iam_user(target: Target) -> None:
    iam = aws(target, "iam")
    with suppress(iam.exceptions.EntityAlreadyExistsException):
        iam.create_user(UserName="carl")


def create_queue(target: Target) -> None:
    aws(target, "sqs").create_queue(QueueName="jobs")


def send_message(target: Target) -> None:
    aws(target, "sqs").send_message(QueueUrl=f"{target.url}/{ACCOUNT}/jobs", MessageBody=CANARY)


def create_table(target: Target) -> None:
    dynamodb = aws(target, "dynamodb")
    with suppress(dynamodb.exceptions.ResourceInUseException):
        dynamodb.create_table(
            TableName="orders",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
    dynamodb.get_waiter("table_exists").wait(TableName="orders", WaiterConfig={"Delay": 0.1, "MaxAttempts": 300})


def put_item(target: Target) -> None:
    aws(target, "dynamodb").put_item(TableName="orders", Item={"id": {"S": CANARY}})


def put_invalid_item(target: Target) -> None:
    """Causes an error whose message quotes the canary."""
    aws(target, "dynamodb").put_item(TableName="orders", Item={"id": {"S": "1"}, "total": {"N": CANARY}})


def create_schedule(target: Target) -> None:
    aws(target, "scheduler").create_schedule(
        Name="nightly",
        ClientToken="nightly",
        ScheduleExpression="rate(1 day)",
        State="DISABLED",
        FlexibleTimeWindow={"Mode": "OFF"},
        Target={"Arn": QUEUE_ARN, "RoleArn": f"arn:aws:iam::{ACCOUNT}:role/staff", "Input": CANARY},
    )


def create_sns_topic(target: Target) -> None:
    aws(target, "sns").create_topic(Name="news", Attributes={"DisplayName": CANARY})


def send_email(target: Target) -> None:
    message = {"Subject": {"Data": CANARY}, "Body": {"Text": {"Data": CANARY}}}
    aws(target, "ses").send_email(
        Source="a@example.test", Destination={"ToAddresses": ["b@example.test"]}, Message=message
    )


def register_service(target: Target) -> None:
    import consul

    client = consul.Consul(host=target.host, port=target.port, token=target.login.token)
    client.agent.service.register("web", address="127.0.0.1", port=8000, meta={"note": CANARY})


def redis_options(target: Target) -> dict:
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    login = {"username": target.login.name, "password": target.login.password} if target.login.name else {}
    # Without HELLO and CLIENT SETINFO, an anonymous client gets as far as its command.
    handshake = {"protocol": 2, "driver_info": None}
    return {"host": target.host, "port": target.port, "retry": Retry(NoBackoff(), 0), **handshake, **login}


def redis_set(target: Target) -> None:
    import redis

    redis.Redis(**redis_options(target)).set("cart:7", CANARY)


def redis_cluster_get(target: Target) -> None:
    import redis

    redis.RedisCluster(**redis_options(target)).get("cart:8")


def sentinel_masters(target: Target) -> None:
    import redis

    assert redis.Redis(**redis_options(target)).sentinel_masters()


def index_document(target: Target) -> None:
    from opensearchpy import OpenSearch

    client = OpenSearch(target.url, http_auth=(target.login.name, target.login.password), timeout=TIMEOUT_S)
    client.index(index="products", id="1", body={"title": CANARY})


def export_span(exporter) -> None:
    from opentelemetry.sdk.trace import TracerProvider

    span = TracerProvider().get_tracer("shop").start_span("checkout", attributes={"note": CANARY})
    span.end()
    assert exporter.export([span]).name == "SUCCESS"


def export_over_grpc(target: Target) -> None:
    from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter

    export_span(OTLPSpanExporter(target.url, headers=target.headers, timeout=TIMEOUT_S))


def export_over_http(target: Target) -> None:
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter

    export_span(OTLPSpanExporter(f"{target.url}/v1/traces", headers=target.headers, timeout=TIMEOUT_S))


if __name__ == "__main__":
    host, port, fields = json.loads(sys.argv[2])
    globals()[sys.argv[1]](Target(host, port, Login(*fields)))
