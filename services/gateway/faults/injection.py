"""Asks the injector for the fault of an admitted request, and starts its effect."""

import asyncio
from collections.abc import Awaitable

from cluster.pipeline.core import FaultChooser
from cluster.pipeline.faults.effects import InjectedDrop, InjectedError, intercept_request
from cluster.pipeline.faults.fault import Fault
from cluster.pipeline.faults.rule import DELAY, DELAY_RESPONSE, DROP_RESPONSE, ERROR_AFTER, PARTIAL, FaultKind
from services.gateway.faults.delays import LateRequest, LateResponse
from services.gateway.faults.losses import LostResponse, TruncatedResponse, injected_error
from services.gateway.faults.relay import Relay
from services.gateway.faults.support import ProxiedRequest

_RELAYS: dict[FaultKind, type[Relay]] = {
    DELAY: LateRequest,
    DELAY_RESPONSE: LateResponse,
    DROP_RESPONSE: LostResponse,
    ERROR_AFTER: LostResponse,
    PARTIAL: TruncatedResponse,
}


class FaultInjection:
    """The last stage before a route's handler, while there are fault rules."""

    def __init__(self) -> None:
        self._choosing: set[asyncio.Task[None]] = set()
        """The tasks of the requests that another node is numbering."""

    def handle(self, injector: FaultChooser, request: ProxiedRequest) -> None:
        choice = injector.choose_or_defer(request)
        if choice is None or isinstance(choice, Fault):
            _execute(request, choice)
            return
        task = asyncio.get_running_loop().create_task(_execute_when_chosen(request, choice), name="fault choice")
        self._choosing.add(task)
        task.add_done_callback(self._choosing.discard)


async def _execute_when_chosen(request: ProxiedRequest, choice: Awaitable[Fault | None]) -> None:
    fault = await choice
    if not request.exchange.is_over:
        _execute(request, fault)
    elif fault is not None:
        fault.withdraw()


def _execute(request: ProxiedRequest, fault: Fault | None) -> None:
    exchange = request.exchange
    if fault is None:
        exchange.chain.handler.handle(exchange)
        return
    try:
        intercept_request(request, fault)
    except InjectedDrop:
        exchange.client.disconnect()
    except InjectedError:
        exchange.respond(injected_error(fault))
    else:
        _RELAYS[fault.kind](request, fault).start()
