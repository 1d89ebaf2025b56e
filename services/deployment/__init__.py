"""Compatibility aliases for `cluster.deployment`, which earlier releases documented under this name."""
