"""Assembles the notifications process: one Raft group for SNS, one for the inbox, and their APIs."""

from cluster.pb.orrery.notifications.v1 import notifications_pb2
from cluster.service import Process
from cluster.service.sharded import ShardedService
from services.notifications.config import NotificationsConfig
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
