"""The clients that the simulator and `orrery chaos` run. The history models each record as a register."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from itertools import count

from lab.checkers.history import HistoryRecorder
from lab.sim.scenario_config import poll_until
from runtime import Runtime
from services.telemetry.simulation.client import KINDS, Kind, Record, TelemetryClient, Unavailable
from services.telemetry.simulation.ledger import Ledger

GROUP_RECORDS = 6
"""The number of records after which a client starts a new trace or series."""
READ_SHARE = 0.4
"""The share of writes that are followed by a read."""
RESEND_SHARE = 0.15
"""The share of acknowledged records that are sent again, as by an exporter that has lost the response."""
VALUE_MAX = 1 << 40


class TelemetryWorkload:
    """Writes spans, logs and metrics through random nodes, and checks every read. Raises GuaranteeViolation."""

    def __init__(
        self, addresses: Callable[[], Sequence[str]], history: HistoryRecorder, run: str, pause_s_max: float
    ) -> None:
        """Creates the workload. `addresses` returns the server addresses; `run` is a label for its records."""
        self.stopping = False
        self.ledger = Ledger()
        self._addresses = addresses
        self._history = history
        self.run = run
        self._pause_s_max = pause_s_max

    async def run_client(self, name: str, kind: Kind, runtime: Runtime) -> None:
        """Writes and reads records of one kind until `stopping` is set."""
        random = runtime.random
        process = f"{name}-{kind}"
        time_ms = 0
        with closing(TelemetryClient(runtime.net, self.run)) as client:
            for number in count():
                if self.stopping:
                    return
                time_ms = max(time_ms + 1, int(runtime.clock.wall_s() * 1000))
                group = f"{name}-{number // GROUP_RECORDS}"
                position = number % GROUP_RECORDS
                value = position + 1 if kind == "delta" else random.integer(0, VALUE_MAX)
                await self._write(runtime, client, process, Record(kind, group, time_ms, value))
                if random.random() < READ_SHARE:
                    if random.random() < 0.5:
                        group = f"{name}-{random.integer(0, number // GROUP_RECORDS + 1)}"
                    await self._read_group(client, process, self._choose_address(runtime), kind, group)
                await asyncio.sleep(random.random() * self._pause_s_max)

    async def audit(self, runtime: Runtime) -> None:
        """Writes through every node, and then reads all records from every node. Retries until each responds."""
        with closing(TelemetryClient(runtime.net, self.run)) as client:
            for address in self._addresses():
                for kind in KINDS:
                    await poll_until(partial(self._write_final_record, runtime, client, address, kind))
            for address in self._addresses():
                for kind in KINDS:
                    read = partial(client.read_all, address, kind, self.ledger.latest_ms)
                    await poll_until(partial(self._check_all_records, address, kind, read))
            for kind, group in self.ledger.groups:
                address = self._choose_address(runtime)
                await poll_until(partial(self._read_group, client, "auditor", address, kind, group))

    def _choose_address(self, runtime: Runtime) -> str:
        addresses = self._addresses()
        return addresses[runtime.random.integer(0, len(addresses))]

    async def _write(self, runtime: Runtime, client: TelemetryClient, process: str, record: Record) -> None:
        self.ledger.record_sent(record)
        invocation = self._history.invoke(process, "write", record.key, record.value)
        while True:
            try:
                await client.write(self._choose_address(runtime), record)
                break
            except Unavailable as error:
                # A delta is retried, because the expected totals of the later ones include it.
                if record.kind != "delta" or self.stopping:
                    self._history.info(invocation, error=str(error))
                    return
                await asyncio.sleep(self._pause_s_max)
        self._history.ok(invocation, record.value)
        self.ledger.record_acknowledged(record)
        # A log record that is sent twice is stored twice. Of two samples with the same time, the first must be kept.
        if record.kind != "log" and runtime.random.random() < RESEND_SHARE:
            duplicate = record._replace(value=-1) if record.kind == "sample" else record
            with suppress(Unavailable):
                await client.write(self._choose_address(runtime), duplicate)

    async def write_without_retry(self, client: TelemetryClient, process: str, address: str, record: Record) -> bool:
        """Sends a record without retries. Returns whether it was acknowledged."""
        self.ledger.record_sent(record)
        invocation = self._history.invoke(process, "write", record.key, record.value)
        try:
            await client.write(address, record)
        except Unavailable as error:
            self._history.info(invocation, error=str(error))
            return False
        self._history.ok(invocation, record.value)
        self.ledger.record_acknowledged(record)
        return True

    async def _write_final_record(self, runtime: Runtime, client: TelemetryClient, address: str, kind: Kind) -> bool:
        record = Record(kind, f"auditor-{len(self.ledger.groups)}", int(runtime.clock.wall_s() * 1000), 1)
        return await self.write_without_retry(client, "auditor", address, record)

    async def _read_group(self, client: TelemetryClient, process: str, address: str, kind: Kind, group: str) -> bool:
        """Reads and checks one trace or series. Returns whether the node's result was up to date."""
        required = self.ledger.required_records(kind, group)
        invocations = {
            record.key: self._history.invoke(f"{process}/{position}", "read", record.key)
            for position, record in enumerate(self.ledger.groups[kind, group])
        }
        try:
            returned = await client.read_trace_or_series(address, kind, group, self.ledger.latest_ms)
        except Unavailable as error:
            for invocation in invocations.values():
                self._history.fail(invocation, error=str(error))
            return False
        values = {record.key: record.value for record in returned}
        for key, invocation in invocations.items():
            self._history.ok(invocation, values.get(key))
        self.ledger.check_read(address, required, returned)
        return True

    async def _check_all_records(self, address: str, kind: Kind, read: Callable[[], Awaitable[list[Record]]]) -> bool:
        required = self.ledger.required_records(kind)
        try:
            self.ledger.check_read(address, required, await read())
        except Unavailable:
            return False
        return True
