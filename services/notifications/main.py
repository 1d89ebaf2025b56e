"""Assembles the notifications process: one Raft group for SNS, one for the inbox, and their APIs."""

from cluster.pb.orrery.notifications.v1 import notifications_pb2
from cluster.service import Process
from cluster.service.sharded import ShardedService
from runtime.tasks import TaskScope
from services.notifications.config import NotificationsConfig
from services.notifications.mail.service import MailService
from services.notifications.permissions import PERMISSIONS
from storage.lsm.options import LsmOptions

SNS_GROUP, INBOX_GROUP = 1, 2
ENGINE_OPTIONS = LsmOptions(memtable_bytes_max=4 << 20, block_cache_bytes=8 << 20, row_cache_bytes=1 << 20)


class NotificationsService(ShardedService[NotificationsConfig]):
    """The service that delivers SNS messages and stores mail."""

    name = "notifications"
    permissions = PERMISSIONS

    def __init__(self, process: Process, config: NotificationsConfig) -> None:
        super().__init__(process, config, ENGINE_OPTIONS)
        self._port = process.grpc_port(config.notifications.listen, [notifications_pb2.DESCRIPTOR])
        self.mail = MailService(self, config.mail, config.notifications.smtp_listen, config.notifications.mail_listen)

    async def open(self) -> None:
        await super().open()
        await self.mail.open(INBOX_GROUP)

    def start_tasks(self, scope: TaskScope) -> None:
        super().start_tasks(scope)
        self.mail.start_tasks(scope)
