"""The hint for a machine that does not resolve the host of S3 Control."""

import socket
from unittest.mock import Mock

from cluster.aws.sts import ACCOUNT_ID
from orrery.project.terraform_hint import terraform_hint

CLUSTER = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ENDPOINT_URL_S3_CONTROL": "http://localhost:1"}


def test_the_hint_is_given_only_if_the_provider_would_fail(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lookup := Mock(side_effect=socket.gaierror))
    assert terraform_hint(["npm", "test"], CLUSTER) == ""
    assert terraform_hint(["tofu", "apply"], {"AWS_ENDPOINT_URL": "http://127.0.0.1:1"}) == ""
    assert terraform_hint(["tofu", "apply"], CLUSTER | {"HTTP_PROXY": "http://127.0.0.1:1"}) == ""
    lookup.assert_not_called()
    hint = terraform_hint(["/opt/tofu", "apply"], CLUSTER)
    assert hint.endswith("sh -c 'HTTP_PROXY=$AWS_ENDPOINT_URL NO_PROXY=127.0.0.1 /opt/tofu apply'")
    lookup.assert_called_once_with(f"{ACCOUNT_ID}.localhost", None)
    lookup.side_effect = None
    assert terraform_hint(["tofu", "apply"], CLUSTER) == ""
