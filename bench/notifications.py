"""Compares the fan-out from a topic to five queues with moto's, and measures idle memory: `make bench-notifications`.

The goals are at least moto's rate, and less than 40 MB of PSS for an idle node.
"""

import argparse
import asyncio
import re
import smtplib
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from hashlib import sha256
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple
from urllib.parse import urlencode, urlsplit

import uvloop
from msgspec import json

from bench import prerequisites as needs
from bench.procfs import memory, precise_cpu_seconds
from bench.report import Headline, print_table, record_headline
from cluster.spec import AWS_REGION
from net.http import HttpClient, parse_url
from net.s3.signature import Credentials, signing_headers
from runtime.real.net import EventLoopNet
from services.broker.operations.sqs_traffic import signed_headers
from tests.conformance.clusters import OrreryCluster, accepts_connections, wait_for
from tests.unit.free_ports import free_port

QUEUES = 5
CONNECTIONS = 16
BODY_BYTES = 256
BATCH_SIZES = (1, 10)
MAILS = 100
MAIL_BYTES = 10_000
POLL_S = 0.005
START_S_MAX = 60.0
DELIVERY_S_MAX = 120.0
READ_BYTES = 1 << 16


class SignedRequest(NamedTuple):
    address: str
    headers: Mapping[str, str]
    body: bytes


class Sample(NamedTuple):
    """The result of one round. A message counts once, however many queues receive it."""

    messages_per_s: float
    cpu_us_per_message: float


class Server(NamedTuple):
    """The client of a system with SNS and SQS, and the processes that serve them."""

    http: HttpClient
    sns_address: str
    sqs_address: str
    credentials: Credentials
    pids: Sequence[int]

    def sns_request(self, action: str, parameters: Mapping[str, str]) -> SignedRequest:
        body = urlencode({"Action": action, "Version": "2010-03-31", **parameters}).encode()
        headers = {"x-amz-content-sha256": sha256(body).hexdigest()}
        signed = {"host": self.sns_address, **headers}
        headers |= signing_headers(self.credentials, AWS_REGION, "POST", "/", {}, signed, time.time(), service="sns")
        return SignedRequest(self.sns_address, {"content-type": "application/x-www-form-urlencoded", **headers}, body)

    async def send(self, request: SignedRequest) -> bytes:
        url = parse_url(f"http://{request.address}/")
        content = b""
        async with await self.http.request("POST", url, [*request.headers.items()], request.body) as response:
            while chunk := await response.stream.read(READ_BYTES):
                content += chunk
        if response.status != 200:
            raise SystemExit(f"a request to {request.address} failed: {response.status} {content[:300]!r}")
        return content

    async def sns(self, action: str, **parameters: str) -> str:
        return (await self.send(self.sns_request(action, parameters))).decode()

    async def sqs(self, action: str, **document: object) -> Any:
        body = json.encode(document)
        headers = signed_headers(self.credentials, self.sqs_address, action, body, time.time())
        return json.decode(await self.send(SignedRequest(self.sqs_address, headers, body)) or b"{}")

    async def queue_attribute(self, url: str, name: str) -> str:
        return str((await self.sqs("GetQueueAttributes", QueueUrl=url, AttributeNames=[name]))["Attributes"][name])


async def create_topic(server: Server, *, is_raw: bool) -> tuple[str, list[str]]:
    """Returns the ARN of a new topic, and the URLs of its subscribed queues."""
    name = uuid.uuid4().hex
    urls = []
    (topic,) = re.findall(r"<TopicArn>([^<]+)", await server.sns("CreateTopic", Name=name))
    raw = {"Attributes.entry.1.key": "RawMessageDelivery", "Attributes.entry.1.value": str(is_raw).lower()}
    for number in range(QUEUES):
        created = await server.sqs("CreateQueue", QueueName=f"{name}-{number}", Attributes={"VisibilityTimeout": "600"})
        urls.append(created["QueueUrl"])
        queue = await server.queue_attribute(urls[-1], "QueueArn")
        await server.sns("Subscribe", TopicArn=topic, Protocol="sqs", Endpoint=queue, **raw)
    return topic, urls


def publish_request(server: Server, topic: str, texts: Sequence[str]) -> SignedRequest:
    if len(texts) == 1:
        return server.sns_request("Publish", {"TopicArn": topic, "Message": texts[0]})
    parameters = {"TopicArn": topic}
    for number, text in enumerate(texts, 1):
        entry = f"PublishBatchRequestEntries.member.{number}"
        parameters |= {f"{entry}.Id": str(number), f"{entry}.Message": text}
    return server.sns_request("PublishBatch", parameters)


async def wait_for_delivery(server: Server, urls: Sequence[str], messages: int) -> None:
    async with asyncio.timeout(DELIVERY_S_MAX):
        for url in urls:
            while int(await server.queue_attribute(url, "ApproximateNumberOfMessages")) < messages:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)


async def check_queue(server: Server, url: str, texts: Sequence[str], *, is_raw: bool) -> None:
    """Receives a queue's messages, and exits unless they are the published ones."""
    bodies = []
    while messages := (await server.sqs("ReceiveMessage", QueueUrl=url, MaxNumberOfMessages=10)).get("Messages"):
        bodies += [each["Body"] if is_raw else json.decode(each["Body"])["Message"] for each in messages]
    if sorted(bodies) != sorted(texts):
        raise SystemExit(f"{url} has {len(bodies)} messages, which are not the {len(texts)} published ones")


async def measure_round(server: Server, messages: int, batch: int, *, is_raw: bool) -> Sample:
    """Publishes to a new topic, and measures until each queue has every message. Requests are signed beforehand."""
    topic, urls = await create_topic(server, is_raw=is_raw)
    # The first message is not timed, because moto generates a key for each subscription then.
    await server.sns("Publish", TopicArn=topic, Message="first")
    await wait_for_delivery(server, urls, 1)
    texts = [str(number).ljust(BODY_BYTES, "x") for number in range(messages)]
    requests = iter([publish_request(server, topic, texts[at : at + batch]) for at in range(0, messages, batch)])

    async def publish() -> None:
        for request in requests:
            await server.send(request)

    cpu_before_s = sum(map(precise_cpu_seconds, server.pids))
    started_s = time.perf_counter()
    await asyncio.gather(*(publish() for _ in range(CONNECTIONS)))
    await wait_for_delivery(server, urls, 1 + messages)
    elapsed_s = time.perf_counter() - started_s
    cpu_s = sum(map(precise_cpu_seconds, server.pids)) - cpu_before_s
    await asyncio.gather(*(check_queue(server, url, ["first", *texts], is_raw=is_raw) for url in urls))
    await server.sns("DeleteTopic", TopicArn=topic)
    for url in urls:
        await server.sqs("DeleteQueue", QueueUrl=url)
    return Sample(messages / elapsed_s, cpu_s * 1e6 / messages)


async def compare(servers: Sequence[Server], messages: int, rounds: int) -> None:
    """Measures Orrery and moto in alternating rounds of equal size, and prints the medians."""
    rows = []
    for batch in BATCH_SIZES:
        for is_raw in (True, False):
            samples: tuple[list[Sample], ...] = ([], [])
            for _ in range(rounds):
                for server, results in zip(servers, samples, strict=True):
                    results.append(await measure_round(server, messages, batch, is_raw=is_raw))
            rates = [median(each.messages_per_s for each in results) for results in samples]
            costs = [median(each.cpu_us_per_message for each in results) for results in samples]
            workload = f"{'raw' if is_raw else 'JSON'}, {batch} per request"
            rows.append((workload, *rates, *costs))
            record_headline(Headline(f"SNS fan-out, {workload}", rates[0], "moto", rates[1]))
    print_table(("messages", "Orrery (/s)", "moto (/s)", "Orrery CPU (µs each)", "moto CPU (µs each)"), rows)


def send_mail(smtp_url: str) -> None:
    address = urlsplit(smtp_url)
    line = "x" * 78 + "\r\n"
    with smtplib.SMTP(str(address.hostname), address.port or 0, local_hostname="localhost") as smtp:
        for number in range(MAILS):
            text = f"Subject: Order {number}\r\n\r\n{line * (MAIL_BYTES // len(line))}"
            smtp.sendmail("shop@example.test", "ann@example.test", text)


@contextmanager
def moto(http: HttpClient) -> Iterator[Server]:
    """Runs moto's server on loopback, and discards its request log."""
    address = f"127.0.0.1:{(port := free_port())}"
    command = ["build/moto/bin/python", "-m", "moto.server", "--host", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            wait_for("moto listens", lambda: accepts_connections(address), START_S_MAX)
            yield Server(http, address, address, Credentials("dummy", "dummy"), [process.pid])
        finally:
            process.kill()


async def run(cluster: OrreryCluster, messages: int, rounds: int, settle_s: float) -> None:
    variables = json.decode(cluster.command("env", "--json"))
    nodes = cluster.status()
    sns, sqs = (urlsplit(variables[f"AWS_ENDPOINT_URL_{api}"]).netloc for api in ("SNS", "SQS"))
    credentials = Credentials(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    pids = [each["pid"] for each in nodes if each["service"] in ("notifications", "broker")]
    rows = []

    async def record_memory(state: str) -> None:
        await asyncio.sleep(settle_s)
        sizes = [memory(each["pid"]).pss_bytes / 1e6 for each in nodes if each["service"] == "notifications"]
        rows.append((state, median(sizes), max(sizes)))

    with closing(HttpClient(EventLoopNet())) as http:
        ours = Server(http, sns, sqs, credentials, pids)
        await record_memory("after the start")
        await measure_round(ours, 1, 1, is_raw=False)
        await record_memory("after signed deliveries")
        await asyncio.to_thread(send_mail, variables["SMTP_URL"])
        await record_memory(f"after those and {MAILS} mail messages")
        with moto(http) as peer:
            await compare((ours, peer), messages, rounds)
        await record_memory("after all rounds")
    print_table(("idle notifications node", "median PSS (MB)", "largest PSS (MB)"), rows)


def main() -> None:
    """Runs the benchmark on temporary servers."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--messages", type=int, default=160, help="the messages per round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--settle-seconds", type=float, default=2.0, help="idle time before each reading of memory")
    arguments = parser.parse_args()
    needs.require(needs.MOTO)
    with tempfile.TemporaryDirectory() as folder:
        with closing(OrreryCluster(Path(folder), services="notifications,broker")) as cluster:
            uvloop.run(run(cluster, arguments.messages, arguments.rounds, arguments.settle_seconds))


if __name__ == "__main__":
    main()
