"""Notification delivery: a queue distributes notifications to the workers, and kv stores each outcome."""

import smtplib
from datetime import datetime
from http.client import HTTPException
from string import Template
from urllib.parse import quote
from zoneinfo import ZoneInfo

import msgspec

from examples.notify.channels import send
from examples.notify.people import CHANNELS, find, quiet_time_remaining_s
from examples.web import RequestError
from orrery_client import Message, Orrery, Queue, Transaction

QUEUE = "notify"
URGENT = 9
ATTEMPTS_MAX = 8
"""The backoff between attempts is 1, 2, 4 ... seconds, up to an hour."""
PAUSE_S_MAX = 3600.0


class Notification(msgspec.Struct, frozen=True):
    """A notification for one recipient."""

    id: str
    to: str
    template: str
    data: dict[str, str] = {}
    priority: int = 0


class Notifications:
    """The request handlers and delivery loop of a worker."""

    def __init__(self, orrery: Orrery) -> None:
        self._kv = orrery.kv
        self._queue: Queue = orrery.queue(QUEUE)
        self._queue.create(lease_s=30, deliveries_max=100)

    def put_template(self, name: str, subject: str, text: str) -> dict[str, str]:
        """Stores a template. Its `$placeholders` are filled from a notification's `data`."""
        self._kv.put(f"notify/templates/{name}", msgspec.json.encode([subject, text]), repeat=True)
        return {"template": name}

    def notify(self, **asked: object) -> dict[str, str]:
        """Durably enqueues a notification. Retries with the same id are delivered once."""
        notification = msgspec.convert(asked, Notification)
        if self._kv.get(f"notify/templates/{notification.template}") is None:
            raise RequestError(404, f"there is no template {notification.template}")
        if not notification.id or "/" in notification.id:
            raise RequestError(400, "an ID must not be empty or contain /")
        self._enqueue(notification)
        return {"id": notification.id}

    def _enqueue(self, notification: Notification, delay_s: float = 0.0) -> None:
        # The message group ensures that only one worker at a time handles an id.
        self._queue.send(
            msgspec.json.encode(notification),
            group=notification.id,
            priority=notification.priority,
            delay_s=delay_s,
            once=True,
        )

    def delivery_status(self, id: str) -> dict[str, str]:
        """Returns a notification's delivery status by channel."""
        record = self._kv.get(f"notify/outcomes/{id}")
        return msgspec.json.decode(record.value, type=dict[str, str]) if record else {}

    def run_delivery_loop(self) -> None:
        """Delivers notifications indefinitely."""
        with self._queue.receive(batch=4, lease_s=30) as messages:
            for message in messages:
                self._deliver(message, msgspec.json.decode(message.body, type=Notification))

    def _deliver(self, message: Message, notification: Notification) -> None:
        id_ = notification.id
        person = find(self._kv, notification.to)
        if notification.template in person.unwanted:
            self._record_outcome(id_, "all", "unwanted")
            return
        wait_s = quiet_time_remaining_s(person, datetime.now(ZoneInfo(person.zone)))
        if wait_s and notification.priority < URGENT:
            self._record_outcome(id_, "all", "waits for the end of quiet hours")
            self._enqueue(notification, wait_s)
            return
        record = self._kv.get(f"notify/templates/{notification.template}")
        words = msgspec.json.decode(record.value) if record else ["", ""]
        subject, text = (Template(each).safe_substitute(notification.data) for each in words)
        done = self.delivery_status(id_)
        again = False
        ways = [channel for channel in CHANNELS if getattr(person, channel)]
        if not ways:
            self._record_outcome(id_, "all", "no address is known")
        for channel in ways:
            if done.get(channel, "").startswith(("sent", "given up")):
                continue
            try:
                send(channel, person, quote(f"{id_}-{channel}"), subject, text)
            except (OSError, ValueError, HTTPException, smtplib.SMTPException) as error:
                is_last = message.deliveries >= ATTEMPTS_MAX
                self._record_outcome(id_, channel, f"{'given up' if is_last else 'is tried again'}: {error}")
                again = again or not is_last
            else:
                self._record_outcome(id_, channel, "sent")
        if again:
            message.release(min(PAUSE_S_MAX, 2.0 ** (message.deliveries - 1)))

    def _record_outcome(self, id_: str, channel: str, outcome: str) -> None:
        def write(transaction: Transaction) -> None:
            record = transaction.get(f"notify/outcomes/{id_}")
            known = msgspec.json.decode(record.value, type=dict[str, str]) if record else {}
            if known.get(channel) != "sent":  # A delayed worker must not overwrite "sent".
                known.pop("all", None)
                transaction.put(f"notify/outcomes/{id_}", msgspec.json.encode({**known, channel: outcome}))

        self._kv.change(write)
