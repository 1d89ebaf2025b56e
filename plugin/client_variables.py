"""The well-known variables with which clients select a server or a real account, and the cluster's values for them."""

from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase

from cluster.deployment.catalog import SERVICES
from cluster.deployment.variables import variable_names
from plugin.credentials import KEYS_FILE, USERS_KV_PEERS


def client_patterns(services: Collection[str]) -> list[str]:
    """Returns the variables that concern the clients of `services`. A trailing `*` marks a prefix."""
    exported = variable_names(services)
    variables = [variable for service in services for variable in SERVICES[service].environment]
    related = [pattern for variable in variables for pattern in variable.related]
    return sorted({KEYS_FILE, USERS_KV_PEERS, *exported, *related})


def select_names(names: Collection[str], patterns: Collection[str]) -> set[str]:
    """Returns the names that match a result of `client_patterns`."""
    prefixes = tuple(pattern.removesuffix("*") for pattern in patterns if pattern.endswith("*"))
    return {name for name in names if name in patterns or name.startswith(prefixes)}


def equivalent_template(name: str) -> str | None:
    """Returns the value that replaces a related variable, in the syntax of `[env]`, or None if it has none."""
    for spec in SERVICES.values():
        for variable in spec.environment:
            for pattern, template in variable.equivalents:
                if fnmatchcase(name, pattern):
                    return template
    return None


def without_redirections(environment: Mapping[str, str], services: Collection[str] = ()) -> dict[str, str]:
    """Returns the environment without the variables that concern the clients of Orrery's services.

    The variables of a service with `shares_name`, such as those of the application's own database or mail server,
    remain unless `services` has it.
    """
    reserved = [name for name, spec in SERVICES.items() if not spec.shares_name]
    patterns = client_patterns([*reserved, *services])
    selected = select_names(environment, patterns)
    return {name: value for name, value in environment.items() if name not in selected}
