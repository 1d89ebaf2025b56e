"""The AWS APIs that Orrery provides, from the services' specs."""

from typing import NamedTuple

from cluster.deployment.catalog import SERVICES

S3 = "s3"
STS = "sts"
SCHEDULER = "scheduler"
CONNECTIONS_MAX = 16_384
"""The connection limit of every AWS port. Each long poll holds a connection."""


class Owner(NamedTuple):
    """The service that implements an API, and the name of the endpoint at which it does."""

    service: str
    endpoint: str


OWNERS = {api: Owner(spec.name, endpoint) for spec in SERVICES.values() for api, endpoint in spec.aws_apis.items()}
"""The owner of each API, by the service name in the API's signatures."""
