"""Deletes the directories of purged tables once their delay has passed."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from cluster.jobs import job_item
from runtime.timers import coalesced_delay_s
from services.tables.catalog import Catalog
from services.tables.errors import CatalogError
from services.tables.state import FinishPurge

INTERVAL_S = 2.0

_log = logging.getLogger(__name__)


async def purge_directories(catalog: Catalog, due_locations: Callable[[], list[str]]) -> None:
    """Runs forever. `due_locations` returns the directories that this process should delete now."""
    while True:
        await asyncio.sleep(coalesced_delay_s(INTERVAL_S))
        for location in due_locations():
            with job_item("table purge", location):
                try:
                    # A former leader can have a stale list, and a directory may be reused once its purge has finished.
                    if await _is_pending(catalog, location):
                        await catalog.files.delete_directory(location, partial(_is_pending, catalog, location))
                        await catalog.propose(FinishPurge(location))
                except CatalogError as error:
                    _log.warning(
                        "a purge failed and will be retried", extra={"location": location, "error": str(error)}
                    )


async def _is_pending(catalog: Catalog, location: str) -> bool:
    return location in (await catalog.read()).purges
