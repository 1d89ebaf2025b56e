"""Records the owner of a data directory at the first start, and verifies it at every later one.

A member that started on another member's log would vote twice under two IDs, which can lose data.
"""

import msgspec

from cluster.service.members import ClusterIdentity
from runtime import Disk
from runtime.decode_errors import DECODE_ERRORS
from storage.atomic_file import replace_file

FILE = "identity.json"
LOCK = "lock"


class WrongDataDirectory(Exception):
    """The directory belongs to another member or cluster, or is of a newer format. Nothing was changed."""


class _DirectoryOwner(msgspec.Struct, frozen=True):
    format: int
    cluster_id: str
    member_id: str
    node: str


async def claim_data_directory(disk: Disk, identity: ClusterIdentity, data_format: int) -> None:
    """Locks the data directory, and verifies that it belongs to this member and has this format.

    Raises DirectoryInUse, WrongDataDirectory, OSError.
    """
    await disk.lock(LOCK)
    mine = _DirectoryOwner(
        data_format, f"{identity.cluster_id:016x}", f"{identity.member.id:016x}", identity.member.name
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
