"""Finds the pages that services add to the console (`plugin.pages`)."""

from functools import cache

from cluster.deployment.catalog import import_service_module, services_with_module
from plugin.pages import ServicePages


@cache
def pages_by_service() -> dict[str, ServicePages]:
    """Returns the console pages of each service that defines any, by service name."""
    part = "operations.pages"
    return {service: import_service_module(service, part).PAGES for service in services_with_module(part)}
