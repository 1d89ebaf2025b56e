"""One small cluster, shared by the tests of this folder."""

import pytest

from orrery.testing import Cluster
from tests.conformance.notifications.mail_client import MailClient


@pytest.fixture(scope="package")
def notifications_cluster():
    with Cluster(["notifications"], profile="small") as cluster:
        yield cluster


@pytest.fixture
def mail(notifications_cluster):
    return MailClient(notifications_cluster.env)
