"""The progress of an exploration, on standard error."""

import shutil
import sys
import time

from orrery.explore.observation import Observation, Target
from orrery.explore.results import Rerun
from runtime.terminal import escape_unprintable, has_colour, show_status

LOG_INTERVAL_S = 15.0
OUTPUT_LINES_MAX = 30


class Progress:
    """A status line on a terminal, and otherwise a line from time to time. The caller serializes the calls."""

    def __init__(self) -> None:
        self._logged_s = time.monotonic()

    def status(self, text: str) -> None:
        if has_colour(sys.stderr):
            show_status(text[: shutil.get_terminal_size().columns - 1])
        elif time.monotonic() - self._logged_s > LOG_INTERVAL_S:
            self.line(text)

    def line(self, text: str) -> None:
        show_status("")
        print(escape_unprintable(text), file=sys.stderr, flush=True)
        self._logged_s = time.monotonic()

    def finding(self, rerun: Rerun) -> None:
        self.line(f"{rerun.outcome}: {rerun.test} with '{rerun.rule}'")

    def failure_without_faults(self, target: Target, run: Observation, place: str = "") -> None:
        """Prints why a test cannot be explored, if it has failed."""
        if run.status in ("failed", "hang") and (failure := run.failure):
            self.line(f"{target.name} fails{place} without faults: {failure.message}    {failure.location}".rstrip())
            output = failure.output if run.status == "hang" else run.output
            for text in output.strip().splitlines()[-OUTPUT_LINES_MAX:]:
                self.line(f"  {text.expandtabs()}")

    def close(self) -> None:
        show_status("")
