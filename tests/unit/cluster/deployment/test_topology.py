"""Tests the addresses of a cluster's processes."""

from cluster.deployment.topology import Node


def test_url_scheme_reflects_tls() -> None:
    for certificates, expected in (("", "redis://"), ("secrets/certificates", "rediss://")):
        node = Node.on_shared_host("cache-1", "cache", "127.0.0.1", 23790, certificates)
        assert node.endpoints["redis"] == f"{expected}127.0.0.1:24010"
        assert node.endpoints["sentinel"] == "127.0.0.1:24015"
