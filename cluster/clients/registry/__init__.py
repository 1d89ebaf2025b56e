"""The client of the registry for a process that registers itself."""

from cluster.clients.registry.calls import RegistryClient, RegistryError, RegistryRefused, RegistryUnavailable
from cluster.clients.registry.registration import InstanceCondition, Registration, RegistrationTiming, ServiceInstance

__all__ = [
    "InstanceCondition",
    "Registration",
    "RegistrationTiming",
    "RegistryClient",
    "RegistryError",
    "RegistryRefused",
    "RegistryUnavailable",
    "ServiceInstance",
]
