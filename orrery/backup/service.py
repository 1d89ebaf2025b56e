"""Finds a service's backup implementation, and reports a committed backup to the service."""

import asyncio
from contextlib import suppress
from typing import cast

import grpc.aio

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.pb.orrery.replica.v1 import snapshots_pb2 as pb
from cluster.pb.orrery.replica.v1.snapshots_pb2_grpc import SnapshotsStub
from plugin.backup.service import (
    ServiceBackup,
)
from plugin.backup.source import PeerClient, PeerReplicaHost

REPORT_S = 2.0
USER_STORE = "kv"
"""The service that stores the users of all services."""


def service_backup(service: str, *, is_exact: bool = False) -> ServiceBackup:
    """Returns a service's backup implementation."""
    part = "operations.backup"
    kind = import_service_module(service, part).BACKUP if service in services_with_module(part) else ServiceBackup
    return cast("ServiceBackup", kind(service, is_exact=is_exact))


async def report_backup_time(source: PeerClient, taken_ms: int) -> None:
    """Sends the time of a committed backup to the service's processes, which export it as a metric."""

    async def report(member: PeerReplicaHost) -> None:
        # The alert needs only one process.
        with suppress(grpc.aio.AioRpcError):
            await SnapshotsStub(member.channel).RecordBackup(
                pb.RecordBackupRequest(taken_ms=taken_ms), timeout=REPORT_S
            )

    await asyncio.gather(*map(report, source.members))
