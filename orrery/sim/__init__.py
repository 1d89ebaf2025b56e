"""A compatibility alias for `lab.sim`. Its attribute `kv` is an alias for `services.kv.simulation`."""

import sys

from cluster.deployment.catalog import import_service_module
from lab.sim import cluster, setting

kv = import_service_module("kv", "simulation")

sys.modules |= {f"{__name__}.cluster": cluster, f"{__name__}.setting": setting, f"{__name__}.kv": kv}
sys.modules |= {
    f"{__name__}.kv.{name}": import_service_module("kv", f"simulation.{name}")
    for name in ("cluster", "faults", "scenarios")
}
