"""The names of the environment variables that a cluster gives its clients."""

from collections.abc import Iterable

from cluster.deployment.catalog import SERVICES
from cluster.spec import CERTIFICATE_VARIABLES, FAULT_VARIABLES, TOKEN_VARIABLE

CONSOLE_VARIABLE = "ORRERY_CONSOLE_URL"
HOST_VARIABLE = "ORRERY_HOST"
AWS_PORT_VARIABLE = "ORRERY_AWS_PORT"
PASSWORD_SETTINGS = [
    each.login_setting for spec in SERVICES.values() for each in spec.environment if each.login_setting
]
"""The settings with a password that the cluster's URLs include."""
DATABASE_URLS = {name: spec.database_url for name, spec in SERVICES.items() if spec.database_url}
"""The form of the URLs of each service that has several databases."""
IMPLIED_PORTS = {url.scheme_prefix: SERVICES[name].standard_port for name, url in DATABASE_URLS.items()}
"""The port of a URL without one, by the prefix of its scheme."""
SCHEME_PATTERN = "|".join(IMPLIED_PORTS)


def port_variable(port_name: str) -> str:
    """Returns the variable that holds the cluster's port for a name of `--ports`, such as ORRERY_REDIS_PORT."""
    return f"ORRERY_{port_name.upper().replace('-', '_')}_PORT"


def variable_names(services: Iterable[str]) -> set[str]:
    """Returns the names of the variables that a cluster with these services can have."""
    names = {HOST_VARIABLE, TOKEN_VARIABLE, CONSOLE_VARIABLE, *CERTIFICATE_VARIABLES, *FAULT_VARIABLES}
    for service in services:
        names.update(variable.name for variable in SERVICES[service].environment)
        names.update(port_variable(port.name) for port in SERVICES[service].standard_ports)
    if "AWS_ACCESS_KEY_ID" in names:
        names.update(("AWS_ENDPOINT_URL", AWS_PORT_VARIABLE))
    return names
