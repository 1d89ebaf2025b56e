"""The scenarios of all services by name, and the mutation tests of their safeguards.

A service defines them in `services/NAME/simulation`. `names.py` has the descriptions, and is all that `orrery sim
--help` imports. `scenarios.py` has the settings, and `proofs.py` the seeds that detect each missing safeguard.
"""

from typing import TYPE_CHECKING, cast

from cluster.deployment.catalog import find_spec, import_service_module, require_installed, services_with_module

if TYPE_CHECKING:
    from lab.sim.scenario_config import MutationTest, ScenarioConfig

SERVICES = services_with_module("simulation")
_NAMES: dict[str, dict[str, str]] = {
    service: import_service_module(service, "simulation.names").SCENARIOS for service in SERVICES
}
SCENARIOS = {name: text for names in _NAMES.values() for name, text in names.items()}
"""The one-line description of each scenario, by name."""


def load_scenario(name: str) -> "ScenarioConfig":
    """Imports and returns the settings of a scenario in SCENARIOS. Raises KeyError, or ValueError with the install
    command if its service needs an extra that is missing.
    """
    service = next((service for service, names in _NAMES.items() if name in names), None)
    if service is None:
        raise KeyError(name)
    require_installed(find_spec(service))
    return cast("ScenarioConfig", import_service_module(service, "simulation.scenarios").SETTINGS[name])


def load_mutation_tests() -> "tuple[MutationTest, ...]":
    """Returns the mutation tests of all services: a scenario and seed that detect each missing safeguard."""
    return tuple(proof for service in SERVICES for proof in import_service_module(service, "simulation.proofs").PROOFS)
