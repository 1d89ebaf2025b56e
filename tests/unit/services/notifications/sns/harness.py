"""The SNS API and its dispatcher on one unreplicated state, in virtual time, with a fake sender."""

import asyncio
import json
from collections import defaultdict
from functools import partial
from urllib.parse import urlencode, urlsplit
from xml.etree import ElementTree as ET

from prometheus_client import CollectorRegistry, Counter

from cluster.delivery import DeliveryFailed
from cluster.replica import LocalReplica
from cluster.replica.record_machine import in_memory_state_machine
from cluster.replica.state import StateReplica
from net.http import Headers, Request
from runtime.sim import SwarmOptions, run
from services.notifications.api.sns import SnsApi
from services.notifications.sns.dispatcher import Dispatcher
from services.notifications.sns.state import SnsState
from services.notifications.sns.store import TopicStore
from tests.unit.cluster.aws.fixed_user import FixedUser
from tests.unit.cluster.pipeline.standalone import new_pipeline


def signature(region):
    return "authorization", f"AWS4-HMAC-SHA256 Credential=k/20260101/{region}/sns/aws4_request"


SIGNED = signature("us-east-1")


def queue_arn(name):
    return f"arn:aws:sqs:us-east-1:000000000000:{name}"


class Rejected(Exception):
    """An error response. Its text is the code and the message."""


class Sns:
    """A client, and the endpoints that it can subscribe. A queue whose name starts with `missing` does not exist."""

    def __init__(self, runtime, access):
        self.queues = defaultdict(list)
        self.requests = defaultdict(list)
        self.mail = []
        self.region = "us-east-1"
        self.is_broker_down = False
        self.full_disk = ""
        self.user = FixedUser()
        self.are_users_current = True
        self.mail_delay_s = 0
        machine = in_memory_state_machine(SnsState)
        self.state = machine.state
        shard = StateReplica(LocalReplica(machine), machine)
        self.store = TopicStore(
            shard,
            runtime.clock.wall_s,
            runtime.random,
            lambda: self.full_disk,
            self._store_mail,
            access,
            self._is_current,
        )
        self.api = SnsApi(new_pipeline(clock=runtime.clock), self.user, self.store)

    def start_dispatcher(self):
        results = Counter("results", "", ("result",), registry=CollectorRegistry())
        return asyncio.create_task(Dispatcher(self.store, self, "", results, self.api.faults.repeat_delivery).run())

    async def _is_current(self):
        return self.are_users_current

    async def _store_mail(self, _message_id, *mail):
        self.mail.append(mail)
        await asyncio.sleep(self.mail_delay_s)

    async def send_to_sqs(self, queue, messages, _timeout_s):
        queue = queue.removeprefix("us-east-1:")
        if self.is_broker_down:
            raise DeliveryFailed("UNAVAILABLE", retryable=True)
        if queue.startswith("three") and len(self.queues[queue]) + len(messages) > 3:
            raise DeliveryFailed("RESOURCE_EXHAUSTED", retryable=True, is_target_full=True)
        if queue.startswith("full") or (queue == "small" and len(messages) > 3):
            raise DeliveryFailed("RESOURCE_EXHAUSTED", retryable=True, is_target_full=True)
        if queue.startswith("missing") or any(each.body == "invalid" or len(each.body) > 1 << 20 for each in messages):
            raise DeliveryFailed("rejected", retryable=False, is_target_missing=queue.startswith("missing"))
        self.queues[queue] += messages

    async def send(self, target, _message_id, body, timeout_s, public, admit):
        """Responds to a notification with the status in the URL's path, and not at all for `/hang`."""
        await admit()
        assert {name for name, _ in target.headers} <= {"Authorization"}, "a redirect can drop these headers"
        assert "Authorization" not in dict(public)
        headers = dict([*public, *target.headers])
        path = urlsplit(target.url).path
        self.requests[path].append((asyncio.get_running_loop().time(), headers, body.decode()))
        if headers["x-amz-sns-message-type"] == "Notification" and path != "/200":
            await asyncio.sleep(timeout_s if path == "/hang" else 0)
            raise DeliveryFailed(f"HTTP {path[1:]}", retryable=path != "/404")

    def bodies(self, queue):
        return [each.body for each in self.queues[queue]]

    async def request(self, method, target, body=b"", *headers):
        response = await self.api(Request(method, target, Headers([("host", "sns:80"), *headers]), body, "1.1"))
        document = ET.fromstring(response.body)
        if response.status != 200:
            raise Rejected(f"{document.findtext('.//{*}Code')}: {document.findtext('.//{*}Message')}")
        return document

    async def call(self, action, attributes=None, **parameters):
        for number, (name, value) in enumerate((attributes or {}).items(), 1):
            text = value if isinstance(value, str) else json.dumps(value)
            parameters |= {f"Attributes.entry.{number}.key": name, f"Attributes.entry.{number}.value": text}
        return await self.request(
            "POST", "/", urlencode({"Action": action, **parameters}).encode(), signature(self.region)
        )

    async def follow(self, link):
        return await self.request("GET", link.removeprefix("http://sns:80"))

    async def create_topic(self, name, **attributes):
        return (await self.call("CreateTopic", attributes, Name=name)).findtext(".//{*}TopicArn")

    async def subscribe(self, topic, protocol, endpoint, **attributes):
        """Subscribes an endpoint, confirms the subscription if it is a URL, and returns its ARN."""
        fields = {"TopicArn": topic, "Protocol": protocol, "Endpoint": endpoint, "ReturnSubscriptionArn": "true"}
        arn = (await self.call("Subscribe", attributes, **fields)).findtext(".//{*}SubscriptionArn")
        if protocol == "http":
            requests = self.requests[urlsplit(endpoint).path]
            while not requests:
                await asyncio.sleep(0.1)
            await self.follow(json.loads(requests.pop()[2])["SubscribeURL"])
        return arn

    async def subscribe_queue(self, topic, queue, **attributes):
        return await self.subscribe(topic, "sqs", queue_arn(queue), RawMessageDelivery="true", **attributes)

    async def publish(self, topic, message, **parameters):
        return (await self.call("Publish", TopicArn=topic, Message=message, **parameters)).findtext(".//{*}MessageId")

    async def drain(self):
        while self.state.pending_deliveries:
            await asyncio.sleep(0.1)


def simulate(test, access=None):
    """Runs `test(sns)` with a dispatcher, which it can cancel as `sns.dispatcher`."""

    async def client(world, runtime):
        sns = Sns(runtime, access)
        sns.world = world
        sns.runtime = runtime
        sns.dispatcher = sns.start_dispatcher()
        try:
            async with asyncio.timeout(3600):
                await test(sns)
        finally:
            sns.dispatcher.cancel()

    async def main(world):
        await world.host("client").boot(partial(client, world))

    run(1, main, options=SwarmOptions())
