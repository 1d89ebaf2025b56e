import pytest

from cluster.service.data_directory import FILE, WrongDataDirectory, claim_data_directory
from cluster.service.members import build_identity
from runtime import DirectoryInUse
from runtime.real import RealDisk

MEMBERS = ["a=h:1", "b=h:2"]


async def test_directory_is_bound_to_first_member(tmp_path: object) -> None:
    owner = build_identity("t", "a", MEMBERS)
    disk = RealDisk(str(tmp_path))
    await claim_data_directory(disk, owner, 1)
    with pytest.raises(DirectoryInUse):
        await claim_data_directory(RealDisk(str(tmp_path)), owner, 1)
    disk.close()
    # Changed addresses and additional members do not change the owner.
    again = RealDisk(str(tmp_path))
    await claim_data_directory(again, build_identity("t", "a", ["a=x:9", *MEMBERS[1:], "c=h:3"]), 1)
    again.close()
    for other in (build_identity("t", "b", MEMBERS), build_identity("u", "a", MEMBERS)):
        stranger = RealDisk(str(tmp_path))
        with pytest.raises(WrongDataDirectory, match="belongs to member a"):
            await claim_data_directory(stranger, other, 1)
        stranger.close()


@pytest.mark.parametrize("content", [b"", b"{", b'{"format": 2, "cluster_id": "", "member_id": "", "node": ""}'])
async def test_unreadable_identity_file_is_not_overwritten(tmp_path: object, content: bytes) -> None:
    disk = RealDisk(str(tmp_path))
    file = await disk.open(FILE, create=True)
    await file.pwrite([content], 0, sync=True)
    await file.close()
    with pytest.raises(WrongDataDirectory):
        await claim_data_directory(disk, build_identity("t", "a", MEMBERS), 1)
    assert await disk.read(FILE) == content
    disk.close()
