"""The report as JSON."""

import json
from dataclasses import asdict

from orrery.explore.report.explanation import replay_command
from orrery.explore.report.summary import Summary
from orrery.explore.results import Rerun


def render_json(summary: Summary) -> str:
    """Returns the document, on one line."""
    exploration = summary.exploration
    document = {
        "runs": len(exploration.reruns),
        "unexplored": exploration.unexplored,
        "complete": not summary.problem and not summary.gap,
        "stop_reason": exploration.stop_reason,
        "failing_tests": exploration.failing_tests,
        "incomplete_tests": exploration.incomplete_tests,
        "findings": [_describe(rerun) for rerun in summary.findings],
        "suspicions": [{**_describe(rerun), "doubt": rerun.doubt} for rerun in summary.suspicions],
    }
    return json.dumps(document)


def _describe(rerun: Rerun) -> dict[str, object]:
    return {
        "test": rerun.test,
        "rule": rerun.rule,
        "outcome": rerun.outcome,
        "replay": replay_command(rerun),
        "message": rerun.message,
        "function": rerun.function,
        "function_location": rerun.function_location,
        "interruption": None if rerun.interruption is None else asdict(rerun.interruption),
        "differences": [asdict(difference) for difference in rerun.differences],
    }
