"""The publishers, HTTP endpoints and checker that the simulator and `orrery chaos` run.

The text of a message is RUN/KIND/NUMBER. Its kind determines the targets that must receive it, and no others may.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Container, Coroutine
from itertools import count
from typing import Any, TypeAlias

from msgspec import json

from lab.checkers.history import HistoryRecorder
from lab.sim.scenario_config import GuaranteeViolation
from net.http import HttpServer, Request, Response
from runtime import Runtime
from services.notifications.simulation.client import PHONE_NUMBER, Client, Outcome, arn

ENDPOINTS = ("flaky", "hanging")
QUEUES = ("filtered", "ordered.fifo", "flaky")
"""The queue `flaky` has the dead letters of that endpoint, which rejects every first attempt and the kind `dead`."""
TARGETS = {
    **dict.fromkeys(("plain", "dead"), ENDPOINTS),
    "matching": (*ENDPOINTS, "filtered", "inbox"),
    "invalid": (),
    **dict.fromkeys(("group-a", "group-b"), ("ordered.fifo",)),
    "mail": ("inbox",),
}
"""The targets that must receive each kind of message."""
_STANDARD_KINDS = ("plain", "dead", "invalid", "matching", "matching")
"""The kinds that are published to the standard topic. `matching` is chosen twice as often as the others."""
INBOX_MESSAGES_MAX = 1000
"""The limit for a run, which is well below the number at which the inbox evicts messages by default."""
LARGE_MAIL_LINES = 300
DELAY_S_MAX = 10.0
"""The time in which a message must reach the other targets while one hangs. It is less than the delivery timeout."""
DRAIN_S_MAX = 200.0
Worker: TypeAlias = Callable[[Client], Coroutine[Any, Any, None]]


class NotificationsWorkload:
    """Publishes messages and sends mail, and then checks what has arrived. Raises GuaranteeViolation."""

    def __init__(self, history: HistoryRecorder, run: str, pause_s_max: float) -> None:
        """Creates the workload. `run` is the prefix of its topics, queues and messages."""
        self.stopping = False
        self.workers: tuple[Worker, ...] = (
            self._publish_standard,
            self._publish_fifo,
            self._publish_fifo,
            self._send_mail,
        )
        self._history = history
        self._run = run
        self._pause_s_max = pause_s_max
        self._topic = arn("sns", run)
        self._fifo_topic = arn("sns", f"{run}.fifo")
        self._groups = iter("ab")
        self._numbers = count()
        self._inbox_messages = count()
        self._hang_ended = asyncio.Event()
        self._outcomes: dict[str, Outcome] = {}
        self._arrived: defaultdict[str, list[str]] = defaultdict(list)
        """The messages that each target has received, in order."""
        self._tokens: dict[str, str] = {}
        """The token that confirms each endpoint's subscription."""
        self._attempted: set[str] = set()
        """The messages that the endpoint `flaky` has rejected at least once."""

    async def start_endpoints(self, runtime: Runtime, listen: str) -> None:
        self._server = HttpServer(runtime.net, runtime.clock, listen, self._handle)
        await self._server.start()

    async def _handle(self, request: Request) -> Response:
        endpoint = request.path[1:]
        document = json.decode(request.body)
        if "Token" in document:
            self._tokens[endpoint] = document["Token"]
            return Response(200)
        if endpoint == "hanging" and not self._hang_ended.is_set():
            await self._hang_ended.wait()
            return Response(503)
        text = document["Message"]
        is_first_attempt = text not in self._attempted
        if endpoint == "flaky" and (is_first_attempt or "/dead/" in text):
            self._attempted.add(text)
            return Response(503)
        self._arrived[endpoint].append(text)
        return Response(200)

    async def prepare(self, client: Client) -> None:
        """Creates the queues, the topics and their subscriptions."""
        for name in QUEUES:
            await client.create_queue(f"{self._run}-{name}")
        await client.call("CreateTopic", Name=self._run)
        await client.call("CreateTopic", {"FifoTopic": True}, Name=f"{self._run}.fifo")
        filtered, ordered, dead_letters = (arn("sqs", f"{self._run}-{name}") for name in QUEUES)
        raw = {"RawMessageDelivery": True}
        matching = {"FilterPolicy": {"kind": ["matching"]}}
        await client.call("Subscribe", {**raw, **matching}, TopicArn=self._topic, Protocol="sqs", Endpoint=filtered)
        await client.call("Subscribe", matching, TopicArn=self._topic, Protocol="sms", Endpoint=PHONE_NUMBER)
        await client.call("Subscribe", TopicArn=self._fifo_topic, Protocol="sqs", Endpoint=ordered)
        redrive = {"RedrivePolicy": {"deadLetterTargetArn": dead_letters}}
        for name, retries, other_attributes in (("flaky", 2, redrive), ("hanging", 100, {})):
            policy = {"healthyRetryPolicy": {"minDelayTarget": 1, "maxDelayTarget": 1, "numRetries": retries}}
            target = {"TopicArn": self._topic, "Protocol": "http", "Endpoint": f"http://{self._server.address}/{name}"}
            while name not in self._tokens:
                await client.call("Subscribe", {"DeliveryPolicy": policy, **other_attributes}, **target)
                await asyncio.sleep(0.5)
            await client.call("ConfirmSubscription", TopicArn=self._topic, Token=self._tokens[name])

    async def _write(self, client: Client, kind: str, send: Callable[[str], Coroutine[Any, Any, Outcome]]) -> Outcome:
        text = f"{self._run}/{kind}/{next(self._numbers)}"
        invocation = self._history.invoke(text, "write", text, text)
        outcome = await send(text)
        self._outcomes[text] = outcome
        record_outcome = getattr(self._history, outcome)
        record_outcome(invocation)
        await asyncio.sleep(client.runtime.random.random() * self._pause_s_max)
        return outcome

    async def _publish(self, client: Client, kind: str) -> Outcome:
        async def send(text: str) -> Outcome:
            entry = "PublishBatchRequestEntries.member"
            attribute = "1.MessageAttributes.entry.1"
            fields = {"1.Id": "1", "1.Message": text, f"{attribute}.Name": "kind"}
            fields |= {f"{attribute}.Value.DataType": "String", f"{attribute}.Value.StringValue": kind}
            if kind == "invalid":  # The second entry is valid only in a FIFO topic, so the batch is rejected.
                fields |= {"2.Id": "2", "2.Message": text, "2.MessageDeduplicationId": text}
            parameters = {"TopicArn": self._topic, **{f"{entry}.{name}": value for name, value in fields.items()}}
            status, body = await client.attempt("PublishBatch", parameters)
            if status >= 500:
                return "info"
            is_accepted = status == 200
            is_valid = kind != "invalid"
            if is_accepted != is_valid:
                raise GuaranteeViolation(f"the batch of {text} got the status {status}: {body[:300]!r}")
            return "ok" if is_accepted else "fail"

        return await self._write(client, kind, send)

    async def _publish_standard(self, client: Client) -> None:
        while not self.stopping:
            kind = _STANDARD_KINDS[client.runtime.random.integer(0, len(_STANDARD_KINDS))]
            # Only the kind `matching` reaches the inbox, so only it counts toward the limit.
            if kind != "matching" or next(self._inbox_messages) < INBOX_MESSAGES_MAX:
                await self._publish(client, kind)

    async def _publish_fifo(self, client: Client) -> None:
        async def send(text: str) -> Outcome:
            fields = {"TopicArn": self._fifo_topic, "MessageGroupId": group, "MessageDeduplicationId": text}
            attempts = 2 if client.runtime.random.random() < 0.2 else 1
            message_ids = {await client.call("Publish", {}, Message=text, **fields) for _ in range(attempts)}
            if len(message_ids) > 1:
                raise GuaranteeViolation(f"the FIFO topic accepted {text} twice")
            return "ok"

        group = f"group-{next(self._groups)}"
        while not self.stopping:
            await self._write(client, group, send)

    async def _send_mail(self, client: Client) -> None:
        while not self.stopping and next(self._inbox_messages) < INBOX_MESSAGES_MAX:
            await self._write(client, "mail", lambda text: client.send_mail(_mail_body(text)))
            await asyncio.sleep(self._pause_s_max)

    async def audit(self, client: Client) -> None:
        """Measures the delay of new messages while one endpoint still hangs, and then checks all targets."""
        await self._wait_for_deliveries(client, ignored=("hanging",))
        delays_s = list[float]()
        now_s = client.runtime.clock.monotonic_s
        flaky_arrivals_before = len(self._arrived["flaky"])
        while len(delays_s) < 3:
            began_s = now_s()
            if await self._publish(client, "matching") == "ok":
                await self._wait_for_deliveries(client, ignored=("hanging",))
                delays_s.append(now_s() - began_s)
        if len(self._arrived["flaky"]) == flaky_arrivals_before:
            raise GuaranteeViolation("messages never reached flaky, which accepts their second attempt")
        median_s = sorted(delays_s)[1]
        if median_s > DELAY_S_MAX:
            raise GuaranteeViolation(f"deliveries take {median_s:.0f} s while another endpoint hangs")
        self._hang_ended.set()
        await self._wait_for_deliveries(client)
        for name in QUEUES:
            bodies = await client.read_queue(f"{self._run}-{name}")
            is_raw_delivery = name == "filtered"
            if not is_raw_delivery:
                bodies = [json.decode(body)["Message"] for body in bodies]
            self._arrived[name] += bodies
        for body in await client.read_inbox(f"{self._run}/"):
            text = body.partition("\r\n")[0]
            self._arrived["inbox"].append(text)
            if "/mail/" in text and body != _mail_body(text):
                raise GuaranteeViolation(f"the content of {text} has changed")
        self._check_arrivals()

    async def _wait_for_deliveries(self, client: Client, ignored: Container[str] = ()) -> None:
        for name in (self._run, f"{self._run}.fifo"):
            pause_s = 0.25
            end_s = client.runtime.clock.monotonic_s() + DRAIN_S_MAX
            while True:
                body = await client.request("notifications", "GET", f"/v1/notifications/topics/{name}")
                pending = []
                for subscription in json.decode(body)["subscriptions"]:
                    endpoint = subscription["endpoint"].split("/")[-1]
                    if endpoint not in ignored and int(subscription["pending"]):
                        pending.append(subscription)
                if not pending:
                    break
                if client.runtime.clock.monotonic_s() > end_s:
                    raise GuaranteeViolation(f"a backlog remains after {DRAIN_S_MAX:g} s: {pending[0]}")
                pause_s = min(5.0, pause_s * 1.2)
                await asyncio.sleep(pause_s)

    def _check_arrivals(self) -> None:
        reached = defaultdict[str, set[str]](set)
        for target, texts in self._arrived.items():
            for text in texts:
                was_rejected = self._outcomes.get(text, "fail") == "fail"
                if was_rejected or target not in _targets_of(text):
                    raise GuaranteeViolation(f"{target} received {text!r}, which was rejected or does not match")
                if target in reached[text] and target in ("ordered.fifo", "inbox"):
                    raise GuaranteeViolation(f"{target} received {text} twice")
                reached[text].add(target)
        for text, outcome in self._outcomes.items():
            # A message with an unknown outcome reaches all of its targets or none.
            missing = set(_targets_of(text)) - reached[text]
            was_stored = outcome == "ok" or len(reached[text]) > 0
            if was_stored and missing:
                raise GuaranteeViolation(f"{text} never reached {min(missing)}")
            read = self._history.invoke("auditor", "read", text, None)
            self._history.ok(read, text if reached[text] else None)
        for group in ("/group-a/", "/group-b/"):
            numbers = [_number_of(text) for text in self._arrived["ordered.fifo"] if group in text]
            if numbers != sorted(numbers):
                raise GuaranteeViolation(f"the messages of {group.strip('/')} arrived out of order")

    async def clean_up(self, client: Client) -> None:
        """Deletes the topics, the queues and the mail, and stops the endpoints."""
        self._hang_ended.set()
        try:
            await client.delete_all(self._run, (self._topic, self._fifo_topic), QUEUES)
        finally:
            await self._server.stop()


def _targets_of(text: str) -> tuple[str, ...]:
    """Returns the targets that must receive the message RUN/KIND/NUMBER."""
    kind = text.split("/")[1]
    return TARGETS[kind]


def _number_of(text: str) -> int:
    """Returns the number of the message RUN/KIND/NUMBER."""
    return int(text.split("/")[2])


def _mail_body(text: str) -> str:
    """Returns the body of a mail. Every fourth one is stored as two chunks."""
    is_large = _number_of(text) % 4 == 0
    lines = LARGE_MAIL_LINES if is_large else 1
    return f"{text}\r\n" + "".join(f"{number} {text}".ljust(900, "-") + "\r\n" for number in range(lines))
