"""Runs `orrery` commands against small clusters, and reads and writes one value in each service."""

import asyncio
import base64
import json
import os
import re
import socket
import subprocess
import urllib.request
from urllib.parse import urlsplit

from kafka import KafkaConsumer, KafkaProducer, TopicPartition

from cluster.clients.objects import Credentials, S3Client
from net.http import HttpClient, parse_url
from runtime.real import EventLoopNet, SystemClock
from tests.conformance.clusters import ORRERY

SERVICES = "kv,broker,objects,cache"
SMALL = ("--profile", "small")
REPEATS = 10_000
"""Number of times an object repeats its value, so that it is large enough to be stored as a blob."""


def orrery(*arguments, program=ORRERY, code=0, **variables):
    env = {name: value for name, value in os.environ.items() if not name.startswith(("ORRERY_", "AWS_", "BACKUP_"))}
    env |= {"AWS_EC2_METADATA_DISABLED": "true", **variables}
    done = subprocess.run([program, *map(str, arguments)], env=env, capture_output=True, text=True, timeout=120)
    assert done.returncode == code, done.stdout + done.stderr
    return done


def orrery_json(*arguments, **options):
    return json.loads(orrery(*arguments, "--json", **options).stdout)


def environment(folder, program=ORRERY):
    return dict(re.findall(r"export (\w+)='?([^'\n]*)", orrery("env", "--data-dir", folder, program=program).stdout))


def s3(env, method, *path, **options):
    async def request():
        http = HttpClient(EventLoopNet())
        key = Credentials(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])
        try:
            reply = await S3Client(http, parse_url(env["AWS_ENDPOINT_URL"]), key, SystemClock())(
                method, *path, **options
            )
            return bytes(reply.body)
        finally:
            http.close()

    return asyncio.run(request())


def _kv(env, call, **fields):
    body = json.dumps({name: base64.b64encode(value).decode() for name, value in fields.items()}).encode()
    address = env["ETCDCTL_ENDPOINTS"].split(",")[0].removeprefix("http://")
    with urllib.request.urlopen(f"http://{address}/v3/kv/{call}", body, timeout=30) as response:
        return json.load(response)


def _redis(env, command, lines):
    url = urlsplit(env["REDIS_URL"])
    with socket.create_connection((url.hostname, url.port), 30) as connection, connection.makefile("rb") as replies:
        connection.sendall(command + b"\r\n")
        return [replies.readline().strip() for _ in range(lines)][-1]


def write_everywhere(env, value):
    _kv(env, "put", key=b"key", value=value)
    assert _redis(env, b"SET key " + value, 1) == b"+OK"
    if b"<Name>data<" not in s3(env, "GET", ""):
        s3(env, "PUT", "data")
    s3(env, "PUT", "data", "key", body=value * REPEATS)
    producer = KafkaProducer(bootstrap_servers=env["ORRERY_KAFKA_BOOTSTRAP"])
    producer.send("records", value, partition=0).get(30)
    producer.close()


def assert_everywhere(env, value):
    assert base64.b64decode(_kv(env, "range", key=b"key")["kvs"][0]["value"]) == value
    assert _redis(env, b"GET key", 2) == value
    assert s3(env, "GET", "data", "key") == value * REPEATS
    consumer = KafkaConsumer(bootstrap_servers=env["ORRERY_KAFKA_BOOTSTRAP"], consumer_timeout_ms=30_000)
    partition = TopicPartition("records", 0)
    consumer.assign([partition])
    consumer.seek(partition, consumer.end_offsets([partition])[partition] - 1)
    assert next(consumer).value == value
    consumer.close()
