"""One small cluster, shared by the tests of this folder."""

from contextlib import closing

import pytest

from orrery.testing import Cluster
from tests.conformance.faults.aws_cluster import AwsCluster
from tests.conformance.notifications.mail_client import MailClient


@pytest.fixture(scope="package")
def notifications_cluster():
    with Cluster(["notifications"], profile="small") as cluster:
        yield cluster


@pytest.fixture
def mail(notifications_cluster):
    return MailClient(notifications_cluster.env)


@pytest.fixture(scope="package")
def aws(tmp_path_factory):
    """A cluster with a console, and with the ports that forward to SES."""
    folder = tmp_path_factory.mktemp("aws")
    with closing(AwsCluster(folder, "objects,gateway,notifications", "--profile", "small")) as cluster:
        yield cluster
