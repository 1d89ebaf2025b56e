"""Release 0.3, which writes backups of format 1, shares a repository with today's code."""

import asyncio
from contextlib import closing

import pytest

from orrery.backup.lock import hold_lock
from orrery.backup.storage import FolderStorage
from tests.conformance.backup.commands import (
    SERVICES,
    SMALL,
    assert_everywhere,
    environment,
    orrery,
    orrery_json,
    write_everywhere,
)
from tests.conformance.clusters import OrreryCluster, free_block
from tests.upgrade.release import make_release, release_skip_reason

RELEASE = "0.3"

pytestmark = pytest.mark.timeout(600)


def test_backups_of_format_1_are_restored_verified_and_pruned(tmp_path):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    old = make_release(RELEASE).orrery
    folder = tmp_path / "cluster"
    repository = tmp_path / "repository"

    def back_up(*options, **program):
        return orrery_json("backup", repository, "--data-dir", folder, *options, **program)[0]["copy"]

    def formats():
        return {row["copy"]: row["format"] for row in orrery_json("backup", "list", repository)}

    async def old_release_respects_the_lock():
        async with hold_lock(FolderStorage(repository)):
            assert "another backup" in orrery("backup", repository, "--data-dir", folder, program=old, code=1).stderr

    with closing(OrreryCluster(folder, services=SERVICES, options=SMALL, orrery=old)):
        env = environment(folder, old)
        write_everywhere(env, b"first")
        first = back_up(program=old)
        write_everywhere(env, b"second")
        second = back_up()
        assert formats() == {first: 1, second: 2}
        asyncio.run(old_release_respects_the_lock())

        # The old release prunes only its own backups, and today's code keeps the files that they need.
        write_everywhere(env, b"third")
        third = back_up("--keep", 1, program=old)
        assert formats() == {second: 2, third: 1}
        write_everywhere(env, b"fourth")
        fourth = back_up("--keep", 2)
        assert formats() == {third: 1, fourth: 2}
        orrery("backup", "verify", repository)

        new = tmp_path / "restored"
        orrery("restore", repository, "--copy", third, "--data-dir", new, "--port-base", free_block())
        try:
            orrery("up", "--detach", "--data-dir", new)
            assert_everywhere(environment(new), b"third")
        finally:
            orrery("down", "--data-dir", new)

        [blob] = repository.glob("orrery-data/*/objects/blobs/*/*")
        blob.write_bytes(blob.read_bytes()[::-1])
        errors = {row["copy"]: row["errors"] for row in orrery_json("backup", "verify", repository, code=1)}
        assert errors == {third: [f"{blob.relative_to(repository)} is damaged"], fourth: []}

    # After the upgrade, the cluster still recognizes its earlier backups.
    try:
        orrery("up", "--detach", "--data-dir", folder)
        last = back_up("--keep", 1)
    finally:
        orrery("down", "--data-dir", folder)
    assert formats() == {last: 2}
    assert not any(path.is_file() for path in repository.glob("orrery-data/**/*"))
