"""The options of the reports, and the order in which they are written."""

import argparse
import os
import shlex
import sys
from functools import partial
from pathlib import Path

from orrery.explore.report.accepted import DEFAULT_NAME, AcceptedFindings
from orrery.explore.report.document import render_json
from orrery.explore.report.files import is_stream, write_file
from orrery.explore.report.junit import render_junit
from orrery.explore.report.page import render_page
from orrery.explore.report.summary import Summary, format_count
from orrery.explore.report.text import print_report
from orrery.explore.results import Exploration
from plugin.errors import OperatorError

REPORT_OPTIONS = ("json", "html", "junit", "no_values", "accepted", "accept", "allow_incomplete")
"""The options that `add_report_arguments` declares, and `Reporter` takes."""


def add_report_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the options that are the arguments of `Reporter`."""
    command.add_argument("--json", action="store_true", help="print JSON, and the report on standard error")
    command.add_argument("--html", metavar="FILE", help="write the report as one HTML file with timelines")
    command.add_argument("--junit", metavar="FILE", help="write the report as JUnit XML")
    command.add_argument(
        "--no-values", action="store_true", help="omit the tests' data, failure messages and output from the reports"
    )
    command.add_argument("--accepted", metavar="FILE", help=f"the file of accepted findings (default: {DEFAULT_NAME})")
    command.add_argument("--accept", action="store_true", help="add this exploration's findings to that file")
    command.add_argument(
        "--allow-incomplete", action="store_true", help="exit with 0 instead of 3 if a part of the plan was left out"
    )


class Reporter:
    """Writes the reports of one exploration. Its methods raise OperatorError."""

    def __init__(
        self,
        *,
        json: bool = False,
        html: str | None = None,
        junit: str | None = None,
        no_values: bool = False,
        accepted: str | None = None,
        accept: bool = False,
        allow_incomplete: bool = False,
    ) -> None:
        """Reads the accepted findings, and replaces earlier reports, so that an unusable file fails at once."""
        self._prints_json = json
        self._shows_values = not no_values
        self._accepts = accept
        self._allows_incomplete = allow_incomplete
        self._accepted = AcceptedFindings(Path(accepted or DEFAULT_NAME), must_exist=bool(accepted) and not accept)
        self._files = [(Path(name), render) for name, render in ((html, render_page), (junit, render_junit)) if name]
        paths = [os.path.realpath(path) for path, _ in self._files if not is_stream(path)]
        if len({*paths, os.path.realpath(self._accepted.path)}) <= len(paths):
            raise OperatorError("--html, --junit and the accepted findings each need a file of their own", code=2)
        self.save(Exploration(command=[], stop_reason="the exploration has not finished"))

    @property
    def paths(self) -> list[Path]:
        """The files that it may write."""
        paths = [path for path, _ in self._files]
        return [*paths, self._accepted.path] if self._accepts else paths

    def save(self, exploration: Exploration) -> None:
        """Writes the results so far to the report files, which keeps them even if this process is killed."""
        summary = self._summarize(exploration)
        for path, render in self._files:
            if not is_stream(path) or path.is_dir():  # A stream gets only the final report, and a directory fails.
                write_file(path, render(summary))

    def finish(self, exploration: Exploration) -> int:
        """Writes all reports, and returns the exit code."""
        summary = self._summarize(exploration)
        stream = sys.stderr if self._prints_json else sys.stdout
        print_report(summary, stream)
        if self._accepts:
            count = self._accepted.add([*summary.findings, *summary.warnings])
            print(f"Added {format_count(count, 'result')} to {self._accepted.path}.", file=stream)
            summary = self._summarize(exploration)
        if self._prints_json:
            print(render_json(summary))
        for path, render in self._files:
            write_file(path, render(summary))
        return summary.exit_code

    def _summarize(self, exploration: Exploration) -> Summary:
        accepted_reason = partial(self._accepted.reason, command=shlex.join(exploration.command))
        return Summary(
            exploration, accepted_reason, shows_values=self._shows_values, allows_incomplete=self._allows_incomplete
        )
