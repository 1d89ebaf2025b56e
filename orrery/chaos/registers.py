"""Compatibility aliases for `plugin.chaos.registers`, which earlier releases documented under this name."""

from plugin.chaos.registers import RegisterTraffic

__all__ = ["RegisterTraffic"]
