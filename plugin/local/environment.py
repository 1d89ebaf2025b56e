"""The environment variables for the clients of a local cluster, which `orrery env` prints."""

from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

from cluster.deployment.catalog import SERVICES, import_service_module, services_with_module
from cluster.deployment.topology import client_certificate
from cluster.deployment.variables import AWS_PORT_VARIABLE, CONSOLE_VARIABLE, HOST_VARIABLE, port_variable
from cluster.spec import AWS_ROOT_ACCESS_KEY, AWS_ROOT_SECRET, CERTIFICATE_VARIABLES, FAULT_VARIABLES, TOKEN_VARIABLE
from cluster.users.tokens import FAULTS, read_cluster_token
from plugin.local.nodes import (
    aws_endpoint,
    cluster_nodes,
    console_url_with_key,
    faults_url,
    node_with_stable_addresses,
    standard_endpoints,
)
from plugin.local.state import ClusterDirectory, ClusterState
from plugin.value_files import ValueFileError, read_value_file

ROOT_ACCESS_KEY_SETTINGS = ("aws.root_access_key", "objects.root_access_key")


def root_access_key(state: ClusterState, service: str) -> str:
    """Returns the root access key ID of a service.

    It is the shared one, unless an earlier release, or a backup of a cluster that is not local, has stored one for it.
    """
    for group in (service, "aws"):
        settings = state.settings.get(group, {})
        for path in ROOT_ACCESS_KEY_SETTINGS:
            if path in settings:
                return str(settings[path])
    return AWS_ROOT_ACCESS_KEY


def root_access_keys(state: ClusterState) -> set[str]:
    """Returns the root access key IDs of the cluster's AWS APIs."""
    return {root_access_key(state, name) for name in state.services if AWS_ROOT_SECRET in SERVICES[name].secrets}


def client_environment(directory: ClusterDirectory, state: ClusterState) -> dict[str, str]:
    """Returns the environment variables that clients of the cluster's services read, except secrets."""
    certificate = client_certificate(state.certificates)
    variables = {} if certificate is None else dict(zip(CERTIFICATE_VARIABLES, certificate, strict=True))
    variables[HOST_VARIABLE] = state.host
    for service in state.services:
        nodes = [node for node in cluster_nodes(state) if node.service.name == service]
        stable_node = node_with_stable_addresses(directory, state, nodes)
        standard_addresses = standard_endpoints(directory, state, nodes)
        for port in SERVICES[service].standard_ports:
            served = standard_addresses.get(port.endpoint) or stable_node.endpoints[port.endpoint]
            variables[port_variable(port.name)] = str(served.port)
        for variable in SERVICES[service].environment:
            if not (variable.endpoint or variable.value or variable.file):
                continue
            if variable.if_setting and chosen_value(state, variable.if_setting).lower() != "true":
                continue
            if variable.file:
                if certificate is not None:
                    variables[variable.name] = getattr(certificate, variable.file)
                continue
            value = variable.value or standard_addresses.get(variable.endpoint)
            if not value:
                listed_nodes = nodes if variable.takes_all else [stable_node]
                value = ",".join(node.endpoints[variable.endpoint] for node in listed_nodes)
            variables[variable.name] = str(value)
    if "AWS_ACCESS_KEY_ID" in variables:
        key_ids = root_access_keys(state)
        if len(key_ids) == 1:
            variables["AWS_ACCESS_KEY_ID"] = key_ids.pop()
    if url := aws_endpoint(directory, state):
        variables["AWS_ENDPOINT_URL"] = str(url)
        variables[AWS_PORT_VARIABLE] = str(url.port)
        if "objects" in state.services and str(url).startswith("http://"):
            # Without it, Rust's object_store, which Polars and delta-rs use, rejects the address.
            variables["AWS_ALLOW_HTTP"] = "true"
        if "objects" in state.services and str(url).startswith("http://127.0.0.1:"):
            # SDKs prefix this host with the account ID. The result is no valid host if it is an IP address.
            variables["AWS_ENDPOINT_URL_S3_CONTROL"] = str(url).replace("127.0.0.1", "localhost")
    return variables


def secret_env_variables(directory: ClusterDirectory, state: ClusterState) -> dict[str, str]:
    """Returns the environment variables, with their values, for the secrets that have been generated."""
    variables = [variable for service in state.services for variable in SERVICES[service].environment]
    files = {variable.name: directory.secrets / variable.secret for variable in variables if variable.secret}
    values = {name: file.read_text(encoding="utf-8").strip() for name, file in files.items() if file.exists()}
    for variable in variables:
        password = chosen_value(state, variable.login_setting) if variable.login_setting else ""
        if password:
            url = client_environment(directory, state)[variable.name]
            values[variable.name] = url.replace("://", f"://default:{quote(password, safe='')}@")
    token = cluster_nodes(state)[0].token if state.users_keys_file else ""
    if token:
        values[TOKEN_VARIABLE] = token
        values["ETCDCTL_USER"] = f"root:{token}"
        if "registry" in state.services:
            values["CONSUL_HTTP_TOKEN"] = token
        if "telemetry" in state.services:
            values["OTEL_EXPORTER_OTLP_HEADERS"] = f"authorization=Bearer%20{token}"
        values |= {variable.name: token for variable in variables if variable.is_token}
        for variable in variables:
            if variable.has_credentials:
                url = client_environment(directory, state)[variable.name]
                values[variable.name] = url.replace("://", f"://root:{token}@")
    if faults_token := read_cluster_token(str(directory.membership_keys), FAULTS):
        url_variable, token_variable = FAULT_VARIABLES
        values[url_variable] = faults_url(state)
        values[token_variable] = faults_token
    if directory.console_key.exists():
        values[CONSOLE_VARIABLE] = console_url_with_key(directory, state)
    return values


def chosen_value(state: ClusterState, setting: str) -> str:
    """Returns the value that `--set` has given a setting directly or in a file, or an empty string."""
    service, _, _ = setting.partition(".")
    settings = state.settings.get(service, {})
    if file := settings.get(f"{setting}_file"):
        with suppress(ValueFileError):  # The service reports the error when it starts.
            return str(read_value_file(f"{setting}_file", str(file), as_list=False))
    return str(settings.get(setting, ""))


def client_variables_with_secrets(directory: ClusterDirectory, state: ClusterState) -> dict[str, str]:
    """Returns all environment variables that clients read, including secrets."""
    variables = client_environment(directory, state) | secret_env_variables(directory, state)
    # A restored cluster has no certificates until it starts.
    certificate = client_certificate(state.certificates)
    if certificate and not Path(certificate.ca).exists():
        certificate = None
    for service in services_with_module("operations.environment"):
        if service in state.services:
            module = import_service_module(service, "operations.environment")
            with directory.owner_permissions():  # With TLS, it writes files.
                variables |= module.derived_variables(state, variables, certificate)
    return variables
