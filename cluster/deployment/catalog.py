"""The catalog of services. To add one, create its folder in `services/` and list its name here."""

from collections.abc import Iterable, Sequence
from importlib import import_module, util
from types import ModuleType
from typing import TYPE_CHECKING, cast

from cluster.spec import ServiceSpec, Trait

if TYPE_CHECKING:
    from cluster.service import Service, ServiceConfig

NAMES = (
    "kv",
    "lock",
    "registry",
    "broker",
    "objects",
    "cache",
    "gateway",
    "telemetry",
    "scheduler",
    "search",
    "documents",
    "tables",
    "notifications",
    "postgres",
)

_PREFIX = __name__.removesuffix("cluster.deployment.catalog")
"""The import prefix of the project's packages: empty in a checkout, `orrery._layers.` in a wheel."""


def import_project_module(module: str) -> ModuleType:
    """Imports a module by its source tree name, adding the installed package prefix where it is needed."""
    return import_module(_PREFIX + module if module.startswith(("services.", "lab.")) else module)


SERVICES: dict[str, ServiceSpec] = {
    name: cast("ServiceSpec", import_project_module(f"services.{name}.spec").SPEC) for name in NAMES
}
ALIASES = {alias: name for name, spec in SERVICES.items() for alias in spec.aliases}
"""The service that each name of an original system stands for."""
SHARED_NAMES = frozenset(name for name, spec in SERVICES.items() if spec.shares_name)
"""The registry names that both Orrery's processes and applications may use."""
RESERVED_NAMES = frozenset({*SERVICES, "consul"}) - SHARED_NAMES
"""The registry names that only Orrery's processes may use."""


def service_name(name: str) -> str:
    """Returns the service that an alias such as `redis` stands for. Any other name is returned unchanged."""
    return ALIASES.get(name, name)


def implied_settings(names: Iterable[str]) -> list[str]:
    """Returns the settings, in the form of `--set`, that the aliases in a list of services turn on."""
    settings = {alias: setting for spec in SERVICES.values() for alias, setting in spec.alias_settings.items()}
    return [f"{settings[name]}=true" for name in names if name in settings]


def default_services() -> list[str]:
    """Returns the services that start unless others are requested."""
    return [name for name, spec in SERVICES.items() if not spec.is_optional]


def all_services() -> list[str]:
    """Returns the services that `all` stands for: those that need no other installed program."""
    return [name for name, spec in SERVICES.items() if not spec.external]


def protocols_with(trait: Trait) -> set[str]:
    """Returns the names of the protocols that have a trait."""
    return {protocol for spec in SERVICES.values() for protocol, traits in spec.traits.items() if trait in traits}


def require_installed(spec: ServiceSpec, *, is_alone: bool = False) -> None:
    """Installs the service's extra if it is missing and this is a checkout's environment. Otherwise raises ValueError
    with the install command.

    `is_alone` says that the service has only one process.
    """
    if is_alone and spec.is_self_contained_alone:
        return
    if problem := find_missing_extra(spec.name, spec.extra_modules, installs=True):
        raise ValueError(f"{spec.name} needs {problem}")


def find_missing_extra(extra: str, modules: Sequence[str], *, installs: bool) -> str:
    """Returns the names of the modules that are missing with the extra's install command, or an empty string.

    With `installs`, it first tries to install the extra.
    """
    if installs and not all(map(_module_exists, modules)):
        from runtime.real.extras import install_extra  # Imported lazily: every command loads the catalog.

        install_extra(extra)
    missing = [module for module in modules if not _module_exists(module)]
    if not missing:
        return ""
    return (
        f"{', '.join(missing)}, which is not installed; "
        f"in the Orrery checkout, run `make setup-runtime SERVICES={extra}`, "
        f'`uv tool install ".[{extra}]"` or `pip install ".[{extra}]"`, depending on how you installed it'
    )


def find_spec(name: str) -> ServiceSpec:
    """Returns the named service's spec. Raises ValueError, listing the known services, if there is none."""
    if name not in SERVICES:
        raise ValueError(f"there is no service {name!r}; there are: {', '.join(SERVICES)}")
    return SERVICES[name]


def service_class(spec: ServiceSpec) -> "type[Service[ServiceConfig]]":
    """Imports and returns the class that runs a process of the service."""
    return cast("type[Service[ServiceConfig]]", _import_object(spec.service))


def config_class(spec: ServiceSpec) -> "type[ServiceConfig]":
    """Imports and returns the service's configuration class."""
    return cast("type[ServiceConfig]", _import_object(spec.config))


def services_with_module(part: str) -> list[str]:
    """Returns the services that have the module `part`, such as `operations.traffic`, without importing it."""
    return [name for name in SERVICES if has_service_module(name, part)]


def has_service_module(service: str, part: str) -> bool:
    """Returns whether a service has the module `part`, without importing it."""
    return _module_exists(f"{_PREFIX}services.{service}.{part}")


def import_service_module(service: str, part: str) -> ModuleType:
    """Imports a service's module, such as `operations.traffic` or `simulation.scenarios`, for a higher layer."""
    return import_project_module(f"services.{service}.{part}")


def _module_exists(module: str) -> bool:
    try:
        return util.find_spec(module) is not None
    except ModuleNotFoundError:  # A parent package is missing.
        return False


def _import_object(reference: str) -> object:
    module, _, name = reference.partition(":")
    return getattr(import_project_module(module), name)
