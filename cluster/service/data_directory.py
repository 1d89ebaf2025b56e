"""Records the owner of a data directory at the first start, and verifies it at every later one.

A member that started on another member's log would vote twice under two IDs, which can lose data.
"""

from collections.abc import Mapping

import msgspec

from cluster.service.members import ClusterIdentity
from runtime import Disk
from runtime.decode_errors import DECODE_ERRORS
from runtime.process import FatalError
from storage.atomic_file import replace_file

FILE = "identity.json"
LOCK = "lock"


class WrongDataDirectory(Exception):
    """The directory belongs to another member or cluster, or is of a newer format. Nothing was changed."""


class _DirectoryOwner(msgspec.Struct, frozen=True, omit_defaults=True):
    format: int
    cluster_id: str
    member_id: str
    node: str
    settings: dict[str, object] = {}
    """The settings that determine where data is stored. Release 0.4 does not record them."""


async def claim_data_directory(
    disk: Disk, identity: ClusterIdentity, data_format: int, settings: Mapping[str, object] | None = None
) -> None:
    """Locks the data directory, and verifies that it belongs to this member and has this format and these settings.

    Raises DirectoryInUse, WrongDataDirectory, OSError, and FatalError for a changed setting.
    """
    await disk.lock(LOCK)
    mine = _DirectoryOwner(
        data_format,
        f"{identity.cluster_id:016x}",
        f"{identity.member.id:016x}",
        identity.member.name,
        dict(settings or {}),
    )
    if not await disk.exists(FILE):
        await replace_file(disk, FILE, msgspec.json.encode(mine))
        return
    try:
        found = msgspec.json.decode(await disk.read(FILE), type=_DirectoryOwner)
    except DECODE_ERRORS as error:
        raise WrongDataDirectory(f"{FILE} cannot be read: {error}") from error
    if found.format != data_format:
        raise WrongDataDirectory(f"the data directory has format {found.format}; this version knows {data_format}")
    if (found.cluster_id, found.member_id) != (mine.cluster_id, mine.member_id):
        raise WrongDataDirectory(
            f"the data directory belongs to member {found.node} ({found.member_id}) of cluster {found.cluster_id},"
            f" not to {mine.node} ({mine.member_id}) of {mine.cluster_id}"
        )
    for key, value in mine.settings.items():
        if (recorded := found.settings.get(key, value)) != value:
            raise FatalError(
                f"{key} determines where data is stored and cannot be changed:"
                f" it is {value}, but {FILE} in the data directory records {recorded}. Restore that value,"
                f" or correct {FILE} if the first start had a wrong one"
            )
    if mine.settings.keys() - found.settings.keys():
        await replace_file(disk, FILE, msgspec.json.encode(mine))
