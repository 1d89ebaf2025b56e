"""Registers each registry process as the service `consul`, where Consul's clients look up its servers."""

import asyncio
import logging

from runtime.timers import aligned_delay_s
from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import Instance
from services.registry.interface import RegistryError
from services.registry.registrar import CatalogueRegistrar

NAME = "consul"
POLL_INTERVAL_S = 2.0
"""Seconds between checks that this process is registered as an instance of the `consul` service."""

_log = logging.getLogger(__name__)


class ConsulServiceRegistration:
    """Keeps this process registered as an instance of the service `consul`. Its health is that of its node."""

    def __init__(self, copy: MemoryCatalogue, registrar: CatalogueRegistrar, node: str, host: str, port: int) -> None:
        self._copy = copy
        self._registrar = registrar
        self._instance = Instance(node, NAME, NAME, address=host, port=port)

    async def run(self) -> None:
        """Registers the instance whenever it is missing or has another address."""
        wanted = self._instance
        while True:
            found = self._copy.instance(wanted.node, wanted.id)
            is_right = found is not None and found.instance == wanted
            if self._copy.is_ready and not is_right and self._copy.node(wanted.node) is not None:
                try:
                    await self._registrar.register(wanted, (), take_over=True)
                except RegistryError as error:
                    _log.debug("cannot register this process in the service consul", extra={"reason": str(error)})
            await asyncio.sleep(aligned_delay_s(POLL_INTERVAL_S))

    async def deregister(self) -> None:
        """Deregisters the instance. If kv is unavailable, it stays registered and turns critical with its node."""
        try:
            await self._registrar.deregister(self._instance.node, self._instance.id)
        except RegistryError as error:
            _log.debug("cannot deregister this process from the service consul", extra={"reason": str(error)})
