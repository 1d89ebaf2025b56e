"""Finds the pages that services add to the console (`plugin.pages`)."""

from functools import cache

from cluster.deployment.catalog import import_service_module, services_with_module
from net.http import Request
from orrery.console.access_control import AccessControl
from plugin.pages import ServicePages


@cache
def pages_by_service() -> dict[str, ServicePages]:
    """Returns the console pages of each service that defines any, by service name."""
    part = "operations.pages"
    return {service: import_service_module(service, part).PAGES for service in services_with_module(part)}


def page_titles(access: AccessControl, request: Request) -> dict[str, dict[str, str]]:
    """Returns each service's titles by page, without the pages that a single sign-on session's roles cannot open."""
    has_only_session = access.find_session(request) is not None and access.find_user(request) is None
    is_limited = has_only_session and not access.is_operator(request)

    def is_hidden(pages: ServicePages, name: str) -> bool:
        if not is_limited:
            return False
        return pages.needs_key or (name in pages.closed_to_readers and access.is_reader(request))

    return {
        service: {name: title for name, title in pages.titles.items() if not is_hidden(pages, name)}
        for service, pages in pages_by_service().items()
    }
