"""Describes the schedules. See `plugin.state`."""

from collections.abc import Mapping

from plugin.service_api import ServiceApiClient
from plugin.state import ServiceState, list_all

_FIELDS = ("expression", "time_zone", "target_summary", "body", "paused")


async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None:
    """Adds an entry for each schedule, without its runs."""
    async for schedule in list_all(api, "/v1/scheduler/schedules", "schedules"):
        state.add(f"scheduler:{schedule['name']}", {name: schedule[name] for name in _FIELDS})
