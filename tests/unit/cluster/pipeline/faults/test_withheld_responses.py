"""The requests whose responses a fault delays have a total size limit."""

import asyncio

from cluster.pipeline.faults.fault import LATE_BYTES_MAX, Delays, Fault
from cluster.pipeline.faults.rule import Rule


async def test_a_response_is_not_delayed_while_others_hold_too_much_memory():
    delays = Delays()
    withdrawn = []
    fault = Fault(Rule.parse("grpc:Publish silence"), "", "grpc", "Publish", delays, withdrawn.append)
    first = asyncio.create_task(fault.withhold(LATE_BYTES_MAX))
    await asyncio.sleep(0)
    await fault.withhold(1)
    assert not first.done()
    assert withdrawn == [fault]
    first.cancel()
    await asyncio.wait([first])
    assert delays.withheld_bytes == 0
