"""The report in JUnit's XML format, with one test case for each rerun and each skipped test."""

import re
from xml.etree.ElementTree import Element, SubElement, indent, tostring

from orrery.explore.report.explanation import describe, find_cause
from orrery.explore.report.grouping import Group
from orrery.explore.report.summary import INCOMPLETE, Summary, format_count
from orrery.explore.report.text import format_group

_NOT_XML = re.compile("[^\t\n\r\x20-\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def render_junit(summary: Summary) -> str:
    """Returns the document. A finding is a failure, and a test that fails without faults is an error."""
    exploration = summary.exploration
    suite = Element("testsuite", name="orrery explore", time=f"{exploration.duration_s:.3f}")
    accepted = {id(rerun): reason for rerun, reason in summary.accepted}
    for rerun in summary.reruns:
        case = SubElement(suite, "testcase", classname=rerun.test, name=rerun.rule, time=f"{rerun.duration_s:.3f}")
        if id(rerun) in accepted:
            SubElement(case, "skipped", message=f"accepted: {accepted[id(rerun)]}".removesuffix(": "))
        elif rerun.is_finding:
            text = "\n".join([*format_group(Group(find_cause(rerun), [rerun])), "", rerun.output])
            SubElement(case, "failure", type=rerun.outcome, message=describe(rerun)).text = text
        elif rerun.outcome in ("flaky", "not-reached"):
            SubElement(case, "skipped", message=rerun.outcome)
        elif rerun.is_warning:
            SubElement(case, "system-out").text = f"warning: {describe(rerun)}"
        else:
            SubElement(case, "system-out").text = ": ".join(filter(None, (rerun.outcome, rerun.doubt)))
    for test, reason in exploration.skipped_tests.items():
        case = SubElement(suite, "testcase", classname=test, name="without faults")
        SubElement(case, "error" if test in exploration.failing_tests else "skipped", message=reason)
    for test, reason in summary.partly_explored_tests():
        case = SubElement(suite, "testcase", classname=test, name="explored only in part")
        SubElement(case, "skipped", message=reason)
    if exploration.unexplored:
        name = format_count(exploration.unexplored, "planned rerun")
        case = SubElement(suite, "testcase", classname="orrery explore", name=name)
        SubElement(case, "skipped", message=exploration.stop_reason)
    if summary.problem or summary.exit_code == INCOMPLETE:
        case = SubElement(suite, "testcase", classname="orrery explore", name="exploration")
        SubElement(case, "error", message=summary.problem or summary.gap)
    suite.set("tests", str(len(suite)))
    for attribute, tag in (("failures", "failure"), ("errors", "error"), ("skipped", "skipped")):
        suite.set(attribute, str(len(suite.findall(f"testcase/{tag}"))))
    root = Element("testsuites")
    root.append(suite)
    indent(root)
    document = _NOT_XML.sub(lambda found: ascii(found[0])[1:-1], tostring(root, encoding="unicode"))
    return f'<?xml version="1.0" encoding="utf-8"?>\n{document}\n'
