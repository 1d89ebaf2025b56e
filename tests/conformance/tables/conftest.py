"""One small cluster with TLS and users, shared by the tests of this folder."""

from contextlib import closing

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason

OPTIONS = ("--profile", "small", "--secure", "--users", "--set", "tables.tables.purge_delay_s=0")


@pytest.fixture(scope="package")
def tables_dir(tmp_path_factory):
    return tmp_path_factory.mktemp("tables")


@pytest.fixture(scope="package")
def tables_cluster(tables_dir):
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    with closing(OrreryCluster(tables_dir, services="tables,broker", options=OPTIONS)) as cluster:
        yield cluster
