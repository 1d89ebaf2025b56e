"""The report as one HTML file without scripts or external resources."""

import html
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

from orrery.explore.report.explanation import describe, replay_command
from orrery.explore.report.summary import Group, Summary, format_count
from orrery.explore.report.text import describe_outcome, name_entry
from orrery.explore.results import Rerun
from runtime.terminal import escape_unprintable

_STYLE = """
:root { color-scheme: light dark; --bad: #d1242f; --good: #2c8a4a; --warn: #b07400; --line: #8884; --box: #8881 }
body { font: 15px/1.5 system-ui, sans-serif; max-width: 70rem; margin: 2rem auto; padding: 0 1rem }
body, td { overflow-wrap: anywhere }
h1 { font-size: 1.5rem } h2 { font-size: 1.2rem; margin-top: 2rem } h3 { font-size: 1rem; margin: 0 }
code, pre, td { font: 13px/1.5 ui-monospace, monospace }
pre { background: var(--box); padding: .5rem; white-space: pre-wrap; margin: .5rem 0 }
pre.replay { user-select: all }
section { border: 1px solid var(--line); border-left: 4px solid var(--bad); padding: .75rem 1rem; margin: 1rem 0 }
section.warning { border-left-color: var(--warn) }
p { margin: .4rem 0 } summary { cursor: pointer } details { margin: .3rem 0 } details details { margin-left: 1rem }
table { border-collapse: collapse; width: 100%; margin: .5rem 0 }
th { text-align: left; white-space: nowrap; font-size: 13px }
td, th { padding: .1rem .6rem .1rem 0; border-bottom: 1px solid var(--line) }
td:first-child { white-space: nowrap } .skipped td:first-child, .reruns td:first-child { white-space: normal }
td:nth-last-child(2) { min-width: 6em } @media (max-width: 800px) { .track { width: 10% !important } }
.track { width: 30% } .bar { height: .7rem; min-width: 3px; background: var(--good) }
.faulted { color: var(--bad); font-weight: bold } .faulted .bar { background: var(--bad) }
.error .bar { background: var(--warn) } .wrong-result, .hang { color: var(--bad) }
"""


class _Markup(str):
    """Text that is already HTML."""

    __slots__ = ()


def _tag(name: str, *children: str, **attributes: str) -> _Markup:
    """Returns an element. Every child that is not itself an element is escaped."""
    pairs = "".join(f' {key.rstrip("_")}="{html.escape(value)}"' for key, value in attributes.items() if value)
    content = "".join(_escape(child) for child in children)
    return _Markup(f"<{name}{pairs}>{content}</{name}>")


def _escape(text: str) -> str:
    if isinstance(text, _Markup):
        return text
    return html.escape(escape_unprintable(text, "\n\t"))


def _table(heads: Sequence[str], rows: Iterable[_Markup], class_: str = "") -> _Markup:
    return _tag("table", _tag("tr", *(_tag("th", head) for head in heads)), *rows, class_=class_)


def _row(*cells: str, class_: str = "") -> _Markup:
    return _tag("tr", *(_tag("td", cell) for cell in cells), class_=class_)


def render_page(summary: Summary) -> str:
    """Returns the document."""
    body = _tag("body", *_render_sections(summary))
    return (
        '<!doctype html>\n<html lang="en"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width, initial-scale=1">'
        """<meta http-equiv="Content-Security-Policy" content="default-src 'none'; style-src 'unsafe-inline'">"""
        f"<title>orrery explore</title><style>{_STYLE}</style></head>{body}</html>\n"
    )


def _render_sections(summary: Summary) -> Iterator[_Markup]:
    exploration = summary.exploration
    yield _tag("h1", "orrery explore")
    yield _tag("pre", shlex.join(exploration.command))
    yield from (_tag("p", sentence) for sentence in summary.conclusion())
    for title, class_, groups in (
        ("Findings", "", summary.finding_groups),
        ("Warnings", "warning", summary.warning_groups),
    ):
        if groups:
            yield _tag("h2", title)
            yield from (_tag("section", *_render_group(group), class_=class_) for group in groups)
    if summary.accepted:
        yield _tag("h2", "Accepted")
        rows = (_row(rerun.test, rerun.rule, reason) for rerun, reason in summary.accepted)
        yield _table(("test", "rule", "reason"), rows, "skipped")
    if exploration.skipped_tests:
        yield _tag("h2", "Not explored")
        rows = (_row(test, reason) for test, reason in exploration.skipped_tests.items())
        yield _table(("test", "reason"), rows, "skipped")
    by_test = defaultdict[str, list[Rerun]](list)
    for rerun in sorted(exploration.reruns, key=lambda rerun: (rerun.test, rerun.rule)):
        by_test[rerun.test].append(rerun)
    if by_test:
        yield _tag("h2", "All reruns")
    for test, reruns in by_test.items():
        rows = (_row(rerun.rule, rerun.outcome, rerun.message, class_=rerun.outcome) for rerun in reruns)
        heading = _tag("summary", _tag("code", test), f": {format_count(len(reruns), 'rerun')}")
        yield _tag("details", heading, _table(("rule", "outcome", "failure"), rows, "reruns"))


def _render_group(group: Group) -> Iterator[_Markup]:
    first, *others = group.reruns
    yield _tag("h3", f"{first.test}: {describe(first)}")
    yield _tag("p", group.cause.summary)
    yield _tag("p", _tag("b", "Remedy: "), group.cause.remedy)
    yield from _render_rerun(first)
    for other in others:
        yield _tag("details", _tag("summary", f"Also {other.test}: {describe(other)}"), *_render_rerun(other))


def _render_rerun(rerun: Rerun) -> Iterator[_Markup]:
    if rerun.message or rerun.location:
        yield _tag("pre", "\n".join(filter(None, (rerun.message, rerun.location))))
    if rerun.requests:
        yield _table(("time", "request", "result", "timeline"), _render_timeline(rerun))
    yield _tag("p", _tag("b", "Replay:"))
    yield _tag("pre", replay_command(rerun), class_="replay")
    if rerun.output:
        yield _tag("details", _tag("summary", "Output"), _tag("pre", rerun.output))


def _render_timeline(rerun: Rerun) -> Iterator[_Markup]:
    start_s = min(entry.time for entry in rerun.requests)
    end_s = max(entry.time + entry.duration_s for entry in rerun.requests)
    span_s = max(end_s - start_s, 1e-6)  # Prevents a division by zero.
    for entry in rerun.requests:
        offset_s = entry.time - start_s
        bar_style = f"margin-left:{offset_s / span_s:.1%};width:{entry.duration_s / span_s:.1%}"
        bar = _tag("div", class_="bar", style=bar_style, title=f"{entry.duration_s * 1000:.1f} ms")
        if entry.fault:
            row_class = "faulted"
        elif entry.outcome in ("ok", "received"):
            row_class = ""
        else:
            row_class = "error"
        texts = (f"{offset_s:.3f} s", name_entry(entry), describe_outcome(entry))
        cells = [_tag("td", text) for text in texts]
        yield _tag("tr", *cells, _tag("td", bar, class_="track"), class_=row_class)
