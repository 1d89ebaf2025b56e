"""Carries the offset of `orrery clock` through a backup, so that the time of restored data does not go back."""

import json
import time
from collections.abc import Sequence
from datetime import UTC, datetime

from cluster.clock.messages import OFFSET_FIELD
from cluster.clock.offset_file import write_offset
from cluster.deployment.catalog import SERVICES
from orrery.backup.cluster import SourceCluster
from orrery.backup.manifest import Manifest
from orrery.backup.settings import TIMEOUT_S
from plugin.admin_client import Unreachable, admin_request
from plugin.backup.service import RestoredMember
from plugin.errors import OperatorError


def read_clock_offset_s(cluster: SourceCluster) -> float:
    """Returns the offset that all nodes share. Raises OperatorError if the cluster may have one and none responds."""
    may_have_offset = cluster.record.profile == "small" or bool(cluster.reported)  # A registry reports no profile.
    if not may_have_offset:
        return 0.0
    for node in cluster.nodes:
        try:
            response = admin_request(node.host, node.ports["admin"], "/info", TIMEOUT_S, tls=node.client_certificate)
            return float(json.loads(response.body).get(OFFSET_FIELD, 0.0))
        except (Unreachable, ValueError):
            continue
    raise OperatorError("no node reports the cluster's time on its admin port; nothing was backed up")


def restored_profile(manifest: Manifest) -> str:
    """Returns the profile of the restored cluster.

    Only the small profile has an offset. A backup through a registry records the standard profile even for that one.
    """
    return "small" if manifest.clock_offset_s else manifest.cluster.profile


async def restore_clock_offset(manifest: Manifest, members: Sequence[RestoredMember]) -> None:
    """Stores the backup's offset with the restored data of a service. Raises OSError."""
    if not manifest.clock_offset_s:
        return
    for member in members:
        if member.runtime is not None:
            await write_offset(member.runtime.disk, manifest.clock_offset_s)


def require_no_future_data(manifest: Manifest, service: str) -> None:
    """Raises OperatorError if a member that keeps real time would see the time of a service's data go back."""
    if not manifest.clock_offset_s or SERVICES[service].external:
        return
    ended_ms = max(group.taken_ms[1] for group in manifest.services[service].groups.values())
    data_time_s = ended_ms / 1000 + manifest.clock_offset_s
    if data_time_s > time.time():
        until = datetime.fromtimestamp(data_time_s, UTC)
        raise OperatorError(
            f"the clock of {manifest.name} was advanced to {until:%Y-%m-%d %H:%M:%S} UTC, and members keep real time;"
            " restore it without --member, or after that time",
            code=2,
        )
