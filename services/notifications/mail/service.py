"""Assembles the mail side of the notifications process: the inbox, its ports, its metrics and its background jobs."""

import ssl
from collections.abc import Iterator
from typing import Any

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from cluster.jobs import spawn_job
from cluster.replica.idle_memory import release_when_idle
from cluster.replica.shards import Shard
from cluster.service.sharded import ShardedService
from cluster.stream.port import PortConnection
from net.http import Handler, with_origin_check
from net.http.server import with_local_host_check
from runtime.tasks import TaskScope
from services.notifications.mail.api import LIMITS, MailpitApi
from services.notifications.mail.config import IDLE_LOG_BYTES_MAX, MailSection
from services.notifications.mail.inbox import Inbox
from services.notifications.mail.smtp_port import SmtpPort
from services.notifications.mail.state import EVICTED, InboxState


class MailService(Collector):
    """The inbox of one process. The owner calls `open` and `start_tasks` from its own methods of the same names."""

    inbox: Inbox
    """Available after `open`."""

    def __init__(self, owner: ShardedService[Any], config: MailSection, smtp_listen: str, mail_listen: str) -> None:
        self._owner = owner
        self._config = config
        self._smtp_listen = smtp_listen
        self._mail_listen = mail_listen

    async def open(self, group: int) -> None:
        """Opens the inbox in a Raft group, and adds the ports to the process."""
        owner = self._owner
        process = self._owner.process
        self._shards = await owner.replicate_shards(group, "inbox", InboxState)
        clock = process.runtime.clock
        random = process.runtime.random
        self.inbox = Inbox(self._shards.shards[0], self._config, clock, random, lambda: owner.full_disks.reject_reason)
        self._started_s = clock.monotonic_s()
        process.metrics.register(self)
        pipeline = process.pipeline
        budget = process.budget
        is_secure = process.tls is not None
        net = process.runtime.net
        tls = self._tls_context()
        self._smtp = SmtpPort(
            net,
            self._smtp_listen,
            pipeline,
            self.inbox,
            budget,
            _new_session,
            tls,
            requires_tls=is_secure,
            offers_auth=self._config.offers_auth or process.users is not None,
        )
        process.ports.append(self._smtp)
        api = MailpitApi(
            pipeline,
            self.inbox,
            budget,
            process.is_ready,
            self._statistics,
            lists_as_mailhog=self._config.lists_as_mailhog,
        )
        handler: Handler = with_origin_check(api, ())
        if process.dev.web_guard() is None:
            handler = with_local_host_check(handler, self._mail_listen)
        process.http_port(process.net, self._mail_listen, api, LIMITS, handler=handler)

    def _tls_context(self) -> ssl.SSLContext | None:
        process = self._owner.process
        config = self._config
        if process.tls is not None:
            return process.tls.server_context(certificates_required=process.certificates_required)
        if not config.certificate_file:
            return None
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        try:
            context.load_cert_chain(config.certificate_file, config.key_file, password="")
        except OSError as error:
            raise ValueError(f"cannot load mail.certificate_file and mail.key_file: {error}") from error
        return context

    def _statistics(self) -> dict[str, int]:
        """Returns this node's `RuntimeStats` for Mailpit's API."""
        process = self._owner.process
        names = ("SMTPAccepted", "SMTPAcceptedSize", "SMTPRejected", "SMTPIgnored")
        return {
            "Uptime": int(process.runtime.clock.monotonic_s() - self._started_s),
            "Memory": int(process.metrics.get_sample_value("process_resident_memory_bytes") or 0),
            "MessagesDeleted": self.inbox.deleted,
            **{name: self._smtp.counts[name] for name in names},
        }

    def start_tasks(self, scope: TaskScope) -> None:
        scope.spawn(self._shards.run_on_leaders(lambda _: self.inbox.clean_up(), "inbox cleanup"), name="inbox cleanup")
        scope.spawn(self._owner.space_reclaimer.run(self._shards, _live_bytes), name="inbox space")
        spawn_job(scope, "inbox memory release", self._release_idle_memory)

    async def _release_idle_memory(self) -> None:
        await release_when_idle(self._shards, self._activity, log_bytes_max=IDLE_LOG_BYTES_MAX)

    def _activity(self) -> tuple[int, ...]:
        return self.inbox.shard.state.index, self.inbox.reads, self._smtp.counts.total()

    def collect(self) -> Iterator[Metric]:
        state = self.inbox.shard.state
        yield GaugeMetricFamily("orrery_inbox_messages", "Number of messages in the inbox.", len(state.entries))
        yield GaugeMetricFamily("orrery_inbox_bytes", "Total size of the messages in the inbox.", state.size)
        yield CounterMetricFamily("orrery_inbox_evicted", "Messages that retention has deleted.", state.count(EVICTED))


def _live_bytes(shard: Shard[InboxState]) -> int:
    return shard.state.size + shard.state.resource_bytes


def _new_session(port: SmtpPort) -> PortConnection:
    from services.notifications.mail.smtp_session import SmtpSession  # Imported lazily, to keep an idle node small.

    return SmtpSession(port)
