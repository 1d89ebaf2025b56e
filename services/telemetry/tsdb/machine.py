"""The state machine of the time-series store."""

from collections.abc import AsyncIterator

from cluster.replica.command_machine import CommandStateMachine
from cluster.replica.record_machine import RecordStateMachine, decode_batches
from runtime.pacing import CooperativeYielder
from services.telemetry.tsdb.state import TsdbState


class TsdbMachine(RecordStateMachine[TsdbState]):
    """A state machine that yields to the event loop while it rebuilds the index and the head from a snapshot. Queries
    read the previous state until the new one is complete.
    """

    def __init__(self, opened: RecordStateMachine[TsdbState]) -> None:
        """Creates the state machine from the state that `opened` has loaded. It takes the place of `opened`."""
        CommandStateMachine.__init__(self, opened.state)
        self.fill = opened.fill

    async def restore(self, chunks: AsyncIterator[bytes]) -> None:
        """Replaces the entire state. Raises ValueError without changing it."""
        engine = await self.fill(decode_batches(chunks))
        state = TsdbState(engine, defer_loading=True)
        pacer = CooperativeYielder()
        for cost_us in state.load():
            await pacer.record_work(cost_us)
        self.state = state
