"""The report as one HTML file without scripts or external resources."""

import html
import shlex
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from orrery.explore.report.explanation import describe, replay_command
from orrery.explore.report.grouping import Group
from orrery.explore.report.interruptions import describe_differences, describe_point, name_caller
from orrery.explore.report.summary import DATA_NOTICE, Summary, format_count
from orrery.explore.report.text import describe_doubt, describe_outcome, name_entry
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
.error .bar { background: var(--warn) } .wrong-result, .wrong-state, .hang { color: var(--bad) }
.suspicion { color: var(--warn) } nav { margin: 1rem 0 } nav a { margin-right: 1.2rem; white-space: nowrap }
nav li a { margin: 0; white-space: normal } nav li { margin: .4rem 0 } nav li code { display: block; opacity: .75 }
"""

_HOLDS = {"race": "held for the second call", "expiry": "held until the key has expired"}


class _Markup(str):
    """Text that is already HTML."""

    __slots__ = ()


class _Chapter(NamedTuple):
    """A part of the page that the index links to."""

    title: str
    size: int
    content: Iterable[_Markup]

    @property
    def anchor(self) -> str:
        return self.title.lower().replace(" ", "-")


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
    yield _tag("h1", "orrery explore")
    yield _tag("pre", shlex.join(summary.exploration.command))
    yield from (_tag("p", sentence) for sentence in summary.conclusion())
    if summary.shows_values:
        yield _tag("p", DATA_NOTICE)
    chapters = [chapter for chapter in _list_chapters(summary) if chapter.size]
    yield _tag("nav", *_render_index(chapters, summary.finding_groups))
    for chapter in chapters:
        yield _tag("h2", chapter.title, id=chapter.anchor)
        yield from chapter.content


def _list_chapters(summary: Summary) -> Iterator[_Chapter]:
    yield _Chapter("Findings", len(summary.finding_groups), _render_groups(summary.finding_groups, "finding"))
    yield _Chapter("Warnings", len(summary.warning_groups), _render_groups(summary.warning_groups, "warning"))
    yield _Chapter("Suspicions", len(summary.suspicions), map(_render_suspicion, summary.suspicions))
    accepted = [_row(rerun.test, rerun.rule, reason) for rerun, reason in summary.accepted]
    yield _Chapter("Accepted", len(accepted), [_table(("test", "rule", "reason"), accepted, "skipped")])
    for title, reasons in (
        ("Not explored", summary.exploration.skipped_tests.items()),
        ("Explored only in part", summary.partly_explored_tests()),
    ):
        rows = [_row(test, reason) for test, reason in reasons]
        yield _Chapter(title, len(rows), [_table(("test", "reason"), rows, "skipped")])
    yield _Chapter("All reruns", len(summary.reruns), _render_all_reruns(summary.reruns))


def _render_index(chapters: Sequence[_Chapter], findings: Sequence[Group]) -> Iterator[_Markup]:
    for chapter in chapters:
        yield _tag("a", f"{chapter.title} ({chapter.size})", href=f"#{chapter.anchor}")
        yield _Markup(" ")
    items = []
    for number, group in enumerate(findings, 1):
        first = group.reruns[0]
        link = _tag("a", describe(first), href=f"#finding-{number}")
        place = " · ".join(filter(None, (first.test, first.function_location)))
        items.append(_tag("li", link, _tag("code", place)))
    yield _tag("ol", *items)


def _render_groups(groups: Sequence[Group], class_: str) -> Iterator[_Markup]:
    for number, group in enumerate(groups, 1):
        yield _tag("section", *_render_group(group), class_=class_, id=f"{class_}-{number}")


def _render_suspicion(rerun: Rerun) -> _Markup:
    heading = _tag("summary", _tag("code", rerun.test), " with ", _tag("code", rerun.rule))
    return _tag("details", heading, _tag("p", describe_doubt(rerun)), *_render_rerun(rerun))


def _render_all_reruns(all_reruns: Iterable[Rerun]) -> Iterator[_Markup]:
    by_test = defaultdict[str, list[Rerun]](list)
    for rerun in all_reruns:
        by_test[rerun.test].append(rerun)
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
    if rerun.interruption is not None:
        point = describe_point(rerun.interruption)
        yield _tag("pre", "\n".join([point, *describe_differences(rerun)]))
    elif rerun.differences:
        yield _tag("pre", "\n".join(describe_differences(rerun)))
    if rerun.message or rerun.location:
        yield _tag("pre", "\n".join(filter(None, (rerun.message, rerun.location))))
    if rerun.interruption is None and (caller := name_caller(rerun)):
        yield _tag("p", "The request is sent in ", _tag("code", caller), ".")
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
    cause = "" if rerun.interruption is None else rerun.interruption.cause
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
        is_held = cause in _HOLDS and bool(entry.fault)  # The length of its delay has no meaning.
        result = _HOLDS[cause] if is_held else describe_outcome(entry)
        texts = (f"{offset_s:.3f} s", name_entry(entry), result)
        cells = [_tag("td", text) for text in texts]
        yield _tag("tr", *cells, _tag("td", bar, class_="track"), class_=row_class)
