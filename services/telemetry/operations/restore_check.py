"""The workload with which `orrery chaos` checks a backup of the telemetry service."""

from contextlib import closing

from plugin.chaos.restore_check import RestoreCheck
from services.telemetry.simulation.client import Kind, Record, TelemetryClient, Unavailable

KINDS: tuple[Kind, ...] = ("span", "log", "sample")
GROUP_RECORDS = 30
"""The number of writes after which the workload starts a new trace and a new series."""


class TelemetryRestoreCheck(RestoreCheck):
    """Writes each number as a span, a log record or a sample. The records remain until retention."""

    errors = (Unavailable,)
    isolation = ("telemetry.rules.alertmanager_urls=", "telemetry.rules.webhook_urls=")
    _latest_ms = 0

    async def write(self, number: int) -> None:
        self._latest_ms = max(self._latest_ms + 1, int(self.site.runtime.clock.wall_s() * 1000))
        record = Record(KINDS[number % len(KINDS)], str(number // GROUP_RECORDS), self._latest_ms, number)
        with closing(TelemetryClient(self.site.http_runtime.net, self.name)) as client:
            await client.write(self.address("telemetry"), record)

    async def find_problem(self) -> str:
        with closing(TelemetryClient(self.site.http_runtime.net, self.name)) as client:
            records = [await client.read_all(self.address("telemetry"), kind, self._latest_ms) for kind in KINDS]
        return self.missing_writes({record.value for part in records for record in part})


RESTORE_CHECK = TelemetryRestoreCheck
