"""Compatibility aliases for `plugin.errors`, which earlier releases documented under this name."""

from plugin.errors import OperatorError

__all__ = ["OperatorError"]
