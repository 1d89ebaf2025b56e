"""Terraform on a machine that does not resolve the host of S3 Control."""

import socket
from unittest.mock import Mock

from cluster.aws.sts import ACCOUNT_ID
from orrery.project.terraform import terraform_variables

CLUSTER = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ENDPOINT_URL_S3_CONTROL": "http://localhost:1"}


def test_the_cluster_is_the_proxy_only_if_the_provider_would_fail(monkeypatch, capsys):
    monkeypatch.setattr(socket, "getaddrinfo", lookup := Mock(side_effect=socket.gaierror))
    assert terraform_variables(["npm", "test"], CLUSTER) == {}
    assert terraform_variables(["tofu", "init"], CLUSTER) == {}
    assert terraform_variables(["tofu", "apply"], {"AWS_ENDPOINT_URL": "http://127.0.0.1:1"}) == {}
    lookup.assert_not_called()
    variables = terraform_variables(["/opt/tofu", "apply"], CLUSTER | {"no_proxy": "localhost, vault,.localhost"})
    assert (variables["HTTP_PROXY"], variables["NO_PROXY"]) == ("http://127.0.0.1:1", "127.0.0.1,vault")
    lookup.assert_called_once_with(f"{ACCOUNT_ID}.localhost", None)
    assert terraform_variables(["tofu", "apply"], CLUSTER | {"http_proxy": "http://proxy:3128"}) == {}
    assert "/etc/hosts" in capsys.readouterr().err
    lookup.side_effect = None
    assert terraform_variables(["tofu", "apply"], CLUSTER) == {}
