"""Compatibility aliases for `cluster.deployment.topology`, which earlier releases documented under this name."""

from cluster.deployment.topology import Node, build_node_config

__all__ = ["Node", "build_node_config"]
