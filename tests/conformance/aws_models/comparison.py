"""Checks the report of a session that uses `recorder.Recorder` against the differences that are expected."""

import re
from collections.abc import Iterable, Mapping

from tests.conformance.clients import python_session, run_session


def check_session(
    module: str, variables: Mapping[str, str], operations: Iterable[str], exceptions: Mapping[str, str]
) -> None:
    """Runs a session, which must call all `operations` successfully.

    `exceptions` maps a reason to the differences that it explains, separated by commas. In these, `*` matches any
    text. Every difference needs an exception, and every exception must match a difference.
    """
    report = run_session(python_session(module), variables=variables)
    patterns = {
        text.strip(): re.compile(re.escape(text.strip()).replace(r"\*", ".*"))
        for texts in exceptions.values()
        for text in texts.split(",")
    }
    differences = report["differences"]
    problems = [
        *(f"not called: {name}" for name in sorted(set(operations) - set(report["called"]))),
        *(f"unexpected: {each}" for each in differences if not any(p.fullmatch(each) for p in patterns.values())),
        *(f"unused exception: {text}" for text, p in patterns.items() if not any(map(p.fullmatch, differences))),
    ]
    assert not problems, "\n".join(problems)
