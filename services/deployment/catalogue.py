"""Compatibility aliases for `cluster.deployment.catalog`, which earlier releases documented under this name."""

from cluster.deployment.catalog import NAMES, SERVICES, config_class

__all__ = ["NAMES", "SERVICES", "config_class"]
