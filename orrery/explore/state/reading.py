"""Reads the data of all services of a local cluster. See `plugin.state`."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field

from cluster.deployment.catalog import import_service_module, services_with_module
from cluster.deployment.topology import client_certificate
from cluster.spec import TOKEN_VARIABLE
from net.bearer import as_internal, with_token
from net.http import HttpClient, HttpError
from net.security.tls import TlsFiles, TlsSection
from plugin.local.environment import client_variables_with_secrets
from plugin.local.state import ClusterDirectory
from plugin.service_api import ServiceApiClient
from plugin.state import ServiceState, TooManyEntries
from runtime.real import EventLoopNet

READ_S_MAX = 30.0
_MODULE = "operations.state"


@dataclass(slots=True)
class State:
    """The data of a cluster at one time."""

    services: dict[str, ServiceState] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)
    """The reason for each service that could not be read. Such a service is not in `services`."""

    @property
    def gaps(self) -> list[str]:
        """A sentence for each service or place whose data is unknown."""
        reasons = dict(self.failures)
        for service in self.services.values():
            reasons |= service.gaps
        return [f"{name} was not compared: {reason}" for name, reason in reasons.items()]


def read_state(data_dir: str) -> State:
    """Returns the data of a running cluster. Its requests are internal, so they get no faults and are not logged."""
    return asyncio.run(_read_services(ClusterDirectory(data_dir)))


async def _read_services(directory: ClusterDirectory) -> State:
    cluster = directory.require_state()
    variables = client_variables_with_secrets(directory, cluster)
    tls = None
    if files := client_certificate(cluster.certificates):
        section = TlsSection(files.certificate, files.key, files.ca)
        tls = TlsFiles(section).client_context("http/1.1")
    net = with_token(EventLoopNet(), variables.get(TOKEN_VARIABLE, ""))
    http = HttpClient(as_internal(net), tls=tls)
    names = [name for name in services_with_module(_MODULE) if name in cluster.services]
    clients = [ServiceApiClient(name, directory, http) for name in names]
    state = State()
    try:
        await asyncio.gather(*(_read_service(api, variables, state) for api in clients))
    finally:
        http.close()
    return state


async def _read_service(api: ServiceApiClient, variables: Mapping[str, str], state: State) -> None:
    module = import_service_module(api.service, _MODULE)
    service = ServiceState()
    try:
        async with asyncio.timeout(READ_S_MAX):
            await module.read_state(api, variables, service)
    except HttpError as error:
        state.failures[api.service] = error.message
    except (OSError, TooManyEntries) as error:
        state.failures[api.service] = str(error) or "it did not respond in time"
    else:
        state.services[api.service] = service
