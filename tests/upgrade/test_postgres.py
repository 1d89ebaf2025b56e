"""The current code opens PostgreSQL's data directory and backup of the previous release.

The release writes both during the test, because they open only with the major version of PostgreSQL that wrote them.
"""

from contextlib import closing
from pathlib import Path

import pytest

from services.postgres.server.installation import find_installation
from tests.conformance.backup.commands import SMALL, environment
from tests.conformance.backup.test_backup_commands import restored_cluster
from tests.conformance.clusters import ORRERY, OrreryCluster
from tests.conformance.postgres.backups import SCHEMA, WRITE, assert_restored, query
from tests.upgrade.release import Release

pytestmark = pytest.mark.timeout(400)


@pytest.mark.rotating
def test_data_directory_and_backup_open_whole(release: Release, tmp_path: Path) -> None:
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(str(error))
    folder = tmp_path / "cluster"
    with closing(OrreryCluster(folder, services="postgres", options=SMALL, orrery=release.orrery)) as cluster:
        url = environment(folder, release.orrery)["DATABASE_URL"]
        query(url, SCHEMA)
        number = query(url, WRITE)
        cluster.command("backup", str(tmp_path / "repository"))
        cluster.command("down")
        cluster.orrery = ORRERY
        cluster.command("up", "--detach")
        assert_restored(url, number)

    with restored_cluster(tmp_path / "repository", tmp_path / "restored") as variables:
        assert_restored(variables["DATABASE_URL"], number)
