"""Assembles the notifications process: one Raft group for SNS, one for the inbox, and their APIs."""

from collections.abc import Awaitable

from prometheus_client import Counter, Gauge

from cluster.aws.authentication import AwsAuthenticator
from cluster.aws.classifier import find_api, is_localstack_inbox_route
from cluster.aws.endpoint import BODY_BYTES_MAX, AwsEndpoint
from cluster.aws.regions import SEPARATE_REGIONS, Regions
from cluster.delivery import TargetSender
from cluster.jobs import spawn_job
from cluster.pb.orrery.notifications.v1 import notifications_pb2
from cluster.replica.idle_memory import release_when_idle
from cluster.replica.shards import Shard
from cluster.service import Process
from cluster.service.sharded import ShardedService
from net.http import HttpLimits, Request, Response
from net.rpc.factories import RpcOptions
from runtime.clock_offset import Stage, Unfinished, wait_until
from runtime.tasks import TaskScope
from services.notifications.api.admin import NotificationsApi
from services.notifications.api.sns import REQUEST_BYTES_MAX, SnsApi
from services.notifications.config import NotificationsConfig
from services.notifications.mail.config import IDLE_LOG_BYTES_MAX
from services.notifications.mail.localstack import LocalStackApi
from services.notifications.mail.routes import MessageReader
from services.notifications.mail.service import MailService
from services.notifications.permissions import PERMISSIONS
from services.notifications.ses.api import SesApi
from services.notifications.ses.shapes import V2_PREFIX
from services.notifications.ses.state import ResourceStore
from services.notifications.sns.dispatcher import Dispatcher
from services.notifications.sns.state import SnsState
from services.notifications.sns.store import TopicStore
from storage.lsm.options import LsmOptions

SNS_GROUP = 1
INBOX_GROUP = 2
"""A backup reads the groups in this order, so a message that has left the first is in the second."""
AWS_LIMITS = HttpLimits(body_bytes_max=BODY_BYTES_MAX, idle_s_max=300.0)
ENGINE_OPTIONS = LsmOptions(memtable_bytes_max=4 << 20, block_cache_bytes=8 << 20, row_cache_bytes=1 << 20)


class NotificationsService(ShardedService[NotificationsConfig]):
    """The service that delivers SNS messages and stores mail."""

    name = "notifications"
    features = (SEPARATE_REGIONS,)
    established_features = ("ses-resources",)
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: NotificationsConfig) -> None:
        super().__init__(process, config, ENGINE_OPTIONS)
        section = config.notifications
        options = RpcOptions(message_bytes_max=REQUEST_BYTES_MAX)
        self._port = process.grpc_port(section.listen, [notifications_pb2.DESCRIPTOR], options=options)
        self.mail = MailService(self, config.mail, section.smtp_listen, section.mail_listen)
        self._sender = TargetSender.for_process(
            process, section.networks_denied, section.brokers, section.target_ca_file
        )
        description = "Attempts to deliver an SNS message to a subscription, by their result."
        self._results = Counter("orrery_sns_deliveries", description, ("result",), registry=process.metrics)
        for result in ("delivered", "retried", "dead-lettered", "discarded"):
            self._results.labels(result)
        self._dispatcher: Dispatcher | None = None
        """The dispatcher of the current term, or None while this member does not lead."""

    async def open(self) -> None:
        await super().open()
        process = self.process
        runtime = self.process.runtime
        self.topics = await self.replicate_shards(SNS_GROUP, "sns", SnsState)
        await self.mail.open(INBOX_GROUP)
        (shard,) = self.topics.shards
        self.store = TopicStore(
            shard,
            process.clock_offset.shift_wall(self.retention_clock.skew_corrected).wall_s,
            runtime.random,
            lambda: self.full_disks.reject_reason,
            self.mail.inbox.add_notification,
            None if process.users is None else process.users.access,
            self._are_users_current,
            self.config.http_scheme,
            process.dev.immediate_delivery,
            Regions(self.config.aws.shared_regions, self.feature_gate.is_supported),
        )
        NotificationsApi(self.store, self._port.server)
        authenticator = AwsAuthenticator(process, self.config.aws)
        self._sns = SnsApi(process.pipeline, authenticator, self.store)
        resources = ResourceStore(self.mail.inbox)
        self._ses = SesApi(process.pipeline, authenticator, runtime.random, self.mail.inbox, runtime.clock, resources)
        self._localstack = LocalStackApi(process.pipeline, MessageReader(self.mail.inbox, process.budget))
        endpoint = AwsEndpoint(process, self.config, self.name, self._sns, AWS_LIMITS, handler=self._serve_aws)
        endpoint.listen(self.config.notifications.sns_listen)
        for name, description, read in (
            ("topics", "Number of SNS topics.", lambda: len(shard.state.topics)),
            ("subscriptions", "Number of SNS subscriptions.", lambda: sum(map(len, shard.state.by_topic.values()))),
            ("pending_deliveries", "Deliveries that have not finished.", lambda: shard.state.pending_deliveries),
        ):
            Gauge(f"orrery_sns_{name}", description, registry=process.metrics).set_function(read)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        self.mail.start_tasks(scope)
        scope.spawn(self.topics.run_on_leaders(self._dispatch, "dispatcher"), name="dispatcher")
        scope.spawn(self.space_reclaimer.run(self.topics, lambda shard: shard.state.live_bytes()), name="SNS space")
        spawn_job(scope, "SNS memory release", self._release_idle_memory)
        self.process.clock_offset.on_advance(Stage.FAN_OUT, self._catch_up)

    async def _catch_up(self) -> Unfinished:
        await wait_until(lambda: self._dispatcher is not None)
        assert self._dispatcher is not None
        return await self._dispatcher.catch_up()

    async def _release_idle_memory(self) -> None:
        await release_when_idle(self.topics, lambda: self.store.shard.state.index, log_bytes_max=IDLE_LOG_BYTES_MAX)

    async def close(self) -> None:
        await self._sender.close()
        await super().close()

    async def _are_users_current(self) -> bool:
        return self.process.users is None or await self.process.users.replica.is_current()

    def _serve_aws(self, http: Request) -> Awaitable[Response]:
        if self.process.dev.enabled and is_localstack_inbox_route(http.target):
            return self._localstack(http)
        api = find_api(http.method, http.target, http.headers.get, http.body)
        if api == "ses" or http.target.startswith(V2_PREFIX):
            return self._ses(http)
        return self._sns(http)

    async def _dispatch(self, _: Shard[SnsState]) -> None:
        url = self.config.notifications.public_url.rstrip("/")
        repeat_delivery = self._sns.faults.repeat_delivery
        holds_http = self.config.notifications.hold_http
        self._dispatcher = Dispatcher(
            self.store, self._sender, url, self._results, repeat_delivery, holds_http=holds_http
        )
        try:
            await self._dispatcher.run()
        finally:
            self._dispatcher = None
