"""One write for each way in which a service injects network faults, and a check of whether it was applied.

As a program, it reads lines of `PROTOCOL NAME`. It sends each write from a fork, and prints the fork's exit code.
"""

import os
import smtplib
import socket
import sys
import traceback
import urllib.request
from contextlib import closing
from functools import cache
from urllib.parse import urlsplit

import botocore.config
import botocore.session
import confluent_kafka
import grpc
import psycopg

from cluster.pb.etcd.etcdserverpb import rpc_pb2, rpc_pb2_grpc

WAIT_S = 120


def redis_call(env, command: str) -> bytes:
    url = urlsplit(env["REDIS_URL"])
    with socket.create_connection((url.hostname, url.port), WAIT_S) as connection:
        connection.sendall(f"{command}\r\n".encode())
        if reply := connection.recv(1024):
            return reply
    raise ConnectionError


@cache
def _sqs(endpoint: str, access_key: str, secret_key: str):
    config = botocore.config.Config(retries={"total_max_attempts": 1}, read_timeout=WAIT_S)
    return botocore.session.Session().create_client(
        "sqs", "us-east-1", endpoint_url=endpoint, aws_access_key_id=access_key, aws_secret_access_key=secret_key,
        config=config,
    )  # fmt: skip


def sqs(env):
    return _sqs(env["AWS_ENDPOINT_URL_SQS"], env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])


def etcd_channel(env) -> grpc.Channel:
    return grpc.insecure_channel(env["ETCDCTL_ENDPOINTS"].removeprefix("http://"), [("grpc.enable_http_proxy", 0)])


def write(env, protocol: str, name: str) -> None:
    if protocol == "redis":
        redis_call(env, f"INCR {name}")
    elif protocol == "sqs":
        sqs(env).create_queue(QueueName=name)
    elif protocol == "etcd":
        with etcd_channel(env) as channel:
            rpc_pb2_grpc.KVStub(channel).Put(rpc_pb2.PutRequest(key=name.encode()))
    elif protocol == "kafka":
        producer = confluent_kafka.Producer({"bootstrap.servers": env["ORRERY_KAFKA_BOOTSTRAP"]})
        producer.produce(name, b"value")
        assert producer.flush(WAIT_S) == 0
    elif protocol == "postgres":
        with psycopg.connect(env["DATABASE_URL"], autocommit=True) as connection:
            connection.execute(f"CREATE TABLE {name} ()")
    elif protocol == "smtp":
        url = urlsplit(env["SMTP_URL"])
        with smtplib.SMTP(url.hostname, url.port, "localhost") as connection:
            connection.sendmail("shop@example.org", f"{name}@example.org", "Subject: order\r\n\r\ntext")
    else:
        urllib.request.urlopen(f"{env['PROVIDER_URL']}/{name}", b"", WAIT_S).close()


def is_applied(env, protocol: str, name: str) -> bool | None:
    """Returns None for a protocol that has no simple read."""
    if protocol == "redis":
        return redis_call(env, f"EXISTS {name}") == b":1\r\n"
    if protocol == "sqs":
        return bool(sqs(env).list_queues(QueueNamePrefix=name).get("QueueUrls"))
    if protocol == "etcd":
        with etcd_channel(env) as channel:
            return rpc_pb2_grpc.KVStub(channel).Range(rpc_pb2.RangeRequest(key=name.encode())).count == 1
    if protocol == "postgres":
        with psycopg.connect(env["DATABASE_URL"]) as connection:
            return connection.execute("SELECT FROM pg_tables WHERE tablename = %s", [name]).rowcount == 1
    if protocol == "kafka":
        settings = {"bootstrap.servers": env["ORRERY_KAFKA_BOOTSTRAP"], "group.id": name}
        with closing(confluent_kafka.Consumer(settings)) as consumer:
            return consumer.get_watermark_offsets(confluent_kafka.TopicPartition(name, 0), WAIT_S) == (0, 1)
    return None


def main() -> None:
    sqs(os.environ)
    for line in sys.stdin:
        child = os.fork()
        if child == 0:
            try:
                write(os.environ, *line.split())
            except Exception:  # noqa: BLE001 - the fork must not return into the loop
                traceback.print_exc()
                os._exit(1)
            os._exit(0)
        _, status = os.waitpid(child, 0)
        print(os.waitstatus_to_exitcode(status), flush=True)


if __name__ == "__main__":
    main()
