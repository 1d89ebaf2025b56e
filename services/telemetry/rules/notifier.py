"""Delivers the replicated notification queue to Alertmanagers and webhooks, in order and at least once.

Each receiver has its own task and its own replicated position in the queue, so a failing receiver delays no other, and
a new leader continues where the previous one stopped.
"""

import asyncio
import hashlib
import logging
import ssl
from base64 import b64encode
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from ipaddress import ip_network
from itertools import islice
from typing import Literal

from msgspec.structs import replace

from cluster.replica import ReplicaError
from cluster.replica.state import StateReplica
from cluster.telemetry.samples import counter
from net.http.fetch import FetchFailed, FetchLimits, fetch, prepare_request
from net.http.url import parse_url, split_credentials
from net.security.egress_filter import EgressFilterNet
from runtime import Clock, Net
from runtime.tasks import wait_for_event
from services.telemetry.rules.alertmanager_payloads import alertmanager_body, webhook_body
from services.telemetry.rules.config import RulesSection
from services.telemetry.rules.state import Alert, DeliveryProgress, RecordDelivery, RulesState
from services.telemetry.series import Labels

BATCH_ALERTS_MAX = 64
BATCH_BYTES_MAX = 64 * 1024
"""The maximum bytes of alerts per request, which keeps the JSON body below the HTTP client's size limit."""
RETRY_S_MIN = 1.0
RETRY_S_MAX = 30.0
POLL_S = 5.0
VALID_RESENDS = 4
"""The number of resend intervals after which Alertmanager resolves an alert that it has not received again."""

_INVALID_PAYLOAD = frozenset({400, 413, 422})
"""The HTTP statuses that reject a notification permanently. Retrying it would block all later ones."""
_LIMITS = FetchLimits(body_bytes_max=1024)
_log = logging.getLogger(__name__)


@dataclass(slots=True)
class DeliveryCounters:
    """The counters of the notifications that this process has sent."""

    notifications_sent: Counter[str] = counter("Alerts that a receiver accepted.", "receiver")
    notifications_rejected: Counter[str] = counter("Alerts that a receiver rejected as invalid.", "receiver")
    notification_errors: Counter[str] = counter("Requests to a receiver that failed and are retried.", "receiver")


@dataclass(frozen=True)
class Receiver:
    """An Alertmanager or a webhook."""

    kind: Literal["alertmanager", "webhook"]
    url: str
    resend_ms: int
    wakeup: asyncio.Event = field(default_factory=asyncio.Event)

    @cached_property
    def id(self) -> str:
        """The receiver's ID in state, logs and metrics. It omits the URL's path and credentials, which may be
        secret.
        """
        url, _ = split_credentials(self.url)
        digest = hashlib.sha256(url.encode()).hexdigest()
        return f"{self.kind}/{parse_url(url).authority}/{digest[:8]}"


class Notifier:
    """Sends alerts to Alertmanagers and webhooks. The Raft leader runs `deliver` for each of `receivers`."""

    def __init__(
        self,
        shard: StateReplica[RulesState],
        config: RulesSection,
        net: Net,
        clock: Clock,
        external_url: str,
    ) -> None:
        self._shard = shard
        self._config = config
        self._net = EgressFilterNet(net, [*map(ip_network, config.networks_denied)])
        self._clock = clock
        self._external_url = external_url
        self.counters = DeliveryCounters()
        receivers = [
            Receiver("alertmanager", url.rstrip("/") + "/api/v2/alerts", config.alertmanager_resend_s * 1000)
            for url in config.alertmanager_urls
        ]
        receivers += [Receiver("webhook", url, config.webhook_resend_s * 1000) for url in config.webhook_urls]
        self.receivers = {receiver.id: receiver for receiver in receivers}

    def wake(self) -> None:
        for receiver in self.receivers.values():
            receiver.wakeup.set()

    async def deliver(self, receiver: Receiver) -> None:
        """Sends notifications to one receiver, and retries with exponential backoff. Never returns."""
        retry_s = RETRY_S_MIN
        while True:
            receiver.wakeup.clear()
            try:
                has_sent = await self._send_next(receiver)
            except ReplicaError:
                await asyncio.sleep(RETRY_S_MIN)
            except (FetchFailed, OSError, ValueError) as error:
                self.counters.notification_errors[receiver.id] += 1
                is_first_failure = retry_s == RETRY_S_MIN
                if is_first_failure:
                    _log.warning("cannot send alerts; retrying", extra={"receiver": receiver.id, "error": str(error)})
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, RETRY_S_MAX)
            else:
                retry_s = RETRY_S_MIN
                if not has_sent:
                    await wait_for_event(receiver.wakeup, min(POLL_S, receiver.resend_ms / 1000))

    async def _send_next(self, receiver: Receiver) -> bool:
        """Sends one batch from the queue, or else all firing alerts if they are due. Returns whether it sent any."""
        state = self._shard.state
        delivery = state.deliveries.get(receiver.id)
        if delivery is None:
            return False
        position = max(delivery.position, state.queue_start)
        undelivered = islice(state.queue, position - state.queue_start, None)
        batch = _first_alert_batch(receiver, undelivered)
        if batch:
            await self._post(receiver, batch)
            delivery = replace(delivery, position=position + len(batch))
        else:
            firing = [alert for alert in state.alerts() if alert.state == "firing"]
            now_ms = self._now_ms()
            oldest_ms = min((alert.fired_at_ms or 0 for alert in firing), default=now_ms)
            # The absolute differences keep a clock that was set back from suspending resends.
            elapsed_ms = min(abs(now_ms - oldest_ms), abs(now_ms - delivery.resent_at_ms))
            if elapsed_ms < receiver.resend_ms and not delivery.has_missed_alerts:
                return False
            while batch := _first_alert_batch(receiver, firing):
                await self._post(receiver, batch)
                del firing[: len(batch)]
            delivery = DeliveryProgress(position, now_ms)
        await self._shard.propose(RecordDelivery(receiver.id, delivery))
        return True

    async def _post(self, receiver: Receiver, alerts: Sequence[Alert]) -> None:
        """Sends one request without following redirects. Raises FetchFailed, OSError or ValueError."""
        if receiver.kind == "alertmanager":
            body = alertmanager_body(alerts, self._now_ms() + VALID_RESENDS * receiver.resend_ms)
        else:
            body = webhook_body(alerts, self._external_url)
        url, credentials = split_credentials(receiver.url)
        headers = [("Content-Type", "application/json")]
        if credentials:
            headers.append(("Authorization", f"Basic {b64encode(credentials.encode()).decode()}"))
        request = prepare_request(parse_url(url), "POST", headers, body)
        tls = self._tls_context if request.url.scheme == "https" else None
        response = await fetch(self._net, request, within_s=self._config.delivery_timeout_s, limits=_LIMITS, tls=tls)
        if response.status in _INVALID_PAYLOAD:
            self.counters.notifications_rejected[receiver.id] += len(alerts)
            _log.warning("a receiver rejected alerts", extra={"receiver": receiver.id, "status": response.status})
        elif 200 <= response.status < 300:
            self.counters.notifications_sent[receiver.id] += len(alerts)
        else:
            raise FetchFailed(f"the receiver responded with status {response.status}")

    @cached_property
    def _tls_context(self) -> ssl.SSLContext:
        return ssl.create_default_context(cafile=self._config.ca_file or None)

    def _now_ms(self) -> int:
        return int(self._clock.wall_s() * 1000)


def _first_alert_batch(receiver: Receiver, alerts: Iterable[Alert]) -> list[Alert]:
    """Returns the leading alerts that fit in one request: no duplicates, and one alert name for a webhook."""
    batch: dict[Labels, Alert] = {}
    size_bytes = 0
    first_name = ""
    for alert in islice(alerts, BATCH_ALERTS_MAX):
        size_bytes += alert.size_bytes
        name = dict(alert.labels)["alertname"] if receiver.kind == "webhook" else ""
        first_name = first_name or name
        fits = size_bytes <= BATCH_BYTES_MAX and alert.labels not in batch and name == first_name
        if batch and not fits:
            break
        batch[alert.labels] = alert
    return list(batch.values())
