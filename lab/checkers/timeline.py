"""Draws a failing sub-history as a timeline: one row per process, one bar per operation, with the culprit marked.

The horizontal axis counts events rather than time, so that no operation is too short to see. Tooltips show the times.
Numbered dots mark the longest partial linearization, each inside its operation's bar and to the right of the previous
dot. Arrows show the dependencies of a cycle. An operation without a response has no right end.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape

from lab.checkers.history import NEVER, Operation, canonical_json
from lab.checkers.verdict import Anomaly, Verdict, worst_result

OPERATIONS_MAX = 200
"""The maximum number of operations that a timeline shows. The newest are kept."""
STATES_MAX = 40
"""Maximum linearization points for which states are labelled. Beyond that they appear only in tooltips."""
# Sizes in pixels.
_EVENT_WIDTH = 64.0
_ROW_HEIGHT = 40.0
_BAR_HEIGHT = 22.0
_LEFT_MARGIN = 110.0
_TOP_MARGIN = 46.0
_CHARACTER_WIDTH = 6.6
_STYLE = """
svg{font:12px ui-monospace,Menlo,Consolas,monospace;background:#fff}
.op{fill:#cfe2f3;stroke:#6f9bc4}.open{fill:#f3efdc;stroke:#b9a96a;stroke-dasharray:4 3}
.culprit{fill:#f6c7c3;stroke:#b3261e;stroke-width:2}.row{stroke:#e4e4e4}.name{fill:#444}
.dot{fill:#2e6b34}.number{fill:#fff;font-size:10px;text-anchor:middle}.way{fill:none;stroke:#2e6b34;stroke-width:1.2}
.state{fill:#2e6b34;font-size:11px;text-anchor:middle}.edge{fill:none;stroke:#8a3ffc;stroke-width:1.6}
.why{fill:#8a3ffc;font-size:11px;text-anchor:middle}
"""
_PAGE_STYLE = """
body{font:15px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:75rem;padding:0 1rem;color:#222;background:#fff}
figure{overflow-x:auto;margin:1rem 0;border:1px solid #ddd}table{border-collapse:collapse;font-size:13px}
td,th{text-align:left;padding:.15rem .8rem .15rem 0;vertical-align:top}tr.culprit{color:#b3261e;font-weight:600}
code{font-size:13px}h1 span{text-transform:uppercase}
"""


@dataclass(frozen=True, slots=True)
class OperationBar:
    """The position of one operation in the timeline."""

    operation: Operation
    row: int
    left: float
    """The start position, counted in events from the first event shown."""
    right: float
    label: str
    culprit: bool
    number: int
    """The 1-based position in the partial linearization, or 0 if the operation is not in it."""
    point: float
    """The position of the linearization point, counted in events from the first event shown."""


@dataclass(frozen=True, slots=True)
class TimelineLayout:
    """The layout of an anomaly, shared by all output formats."""

    bars: tuple[OperationBar, ...]
    rows: tuple[str, ...]
    """The label of each timeline row: a process name, or empty for another row of the same process."""
    width: float
    """The width of the timeline, measured in history events."""
    left_out: int


def compute_layout(anomaly: Anomaly) -> TimelineLayout:
    """Computes the position of each of an anomaly's operations in its timeline diagram. O(n log n)."""
    shown = anomaly.operations[-OPERATIONS_MAX:]
    lines = sorted({line for operation in shown for line in (operation.invoked, operation.completed) if line != NEVER})
    width = float(len(lines) + 1)
    points = _place_linearization_points(anomaly, shown, lines)
    # A process needs several lanes if its operations overlap. Each list has the right end of each lane so far.
    lanes: dict[str, list[float]] = {}
    placed: list[tuple[Operation, str, int, float, float]] = []
    for operation in shown:
        left = float(bisect_left(lines, operation.invoked))
        right = width if operation.completed == NEVER else float(bisect_left(lines, operation.completed))
        process = canonical_json(operation.process)
        lane = _occupy_lane(lanes.setdefault(process, []), left, right)
        placed.append((operation, process, lane, left, right))
    first_row: dict[str, int] = {}
    rows: list[str] = []
    for process in sorted(lanes, key=lambda name: (len(name), name)):
        first_row[process] = len(rows)
        rows.append(f"process {process}")
        rows += [""] * (len(lanes[process]) - 1)
    bars = []
    for operation, process, lane, left, right in placed:
        row = first_row[process] + lane
        label = anomaly.labels.get(operation.number, operation.f)
        is_culprit = operation.number in anomaly.culprits
        number, point = points.get(operation.number, (0, left))
        bars.append(OperationBar(operation, row, left, right, label, is_culprit, number, point))
    return TimelineLayout(tuple(bars), tuple(rows), width, len(anomaly.operations) - len(shown))


def _place_linearization_points(
    anomaly: Anomaly, shown: Sequence[Operation], lines: Sequence[int]
) -> dict[int, tuple[int, float]]:
    """Returns the 1-based number and the position of each linearization point, by operation number."""
    by_number = {operation.number: operation for operation in shown}
    ordered = [by_number[point.operation] for point in anomaly.order if point.operation in by_number]
    step = 0.8 / (len(ordered) + 1)  # All points together fit between two events.
    points: dict[int, tuple[int, float]] = {}
    position = 0.0
    for number, operation in enumerate(ordered, 1):
        left = float(bisect_left(lines, operation.invoked))
        position = max(position, left) + step
        points[operation.number] = (number, position)
    return points


def _occupy_lane(lane_ends: list[float], left: float, right: float) -> int:
    """Places a bar in the first lane that ends before `left`, or in a new lane. Returns the lane's index."""
    for lane, end in enumerate(lane_ends):
        if end < left:
            lane_ends[lane] = right
            return lane
    lane_ends.append(right)
    return len(lane_ends) - 1


def render_svg(anomaly: Anomaly) -> str:
    """Returns the timeline of an anomaly's operations as a complete SVG document."""
    layout = compute_layout(anomaly)
    # The pixels per event grow, up to a limit, until every label fits in its bar.
    needed_units = (len(bar.label) * _CHARACTER_WIDTH / max(bar.right - bar.left, 1) for bar in layout.bars)
    widest = max(needed_units, default=0.0)
    unit = min(max(_EVENT_WIDTH, widest), 3 * _EVENT_WIDTH)
    width = _LEFT_MARGIN + layout.width * unit + 20
    height = _TOP_MARGIN + len(layout.rows) * _ROW_HEIGHT + 20
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height:.0f}" role="img">'
    parts = [head, f"<title>{escape(anomaly.name)}</title><style>{_STYLE}</style>"]
    parts.append(
        '<defs><marker id="tip" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="7" markerHeight="7" orient="auto">'
        '<path d="M0 0L8 4L0 8z" fill="#8a3ffc"/></marker></defs>'
    )
    for index, name in enumerate(layout.rows):
        y = _TOP_MARGIN + (index + 0.5) * _ROW_HEIGHT
        parts.append(f'<line class="row" x1="{_LEFT_MARGIN}" x2="{width:.1f}" y1="{y:.1f}" y2="{y:.1f}"/>')
        parts.append(f'<text class="name" x="8" y="{y + 4:.1f}">{escape(name)}</text>')
    parts += [_draw_bar(bar, unit) for bar in layout.bars]
    parts += _draw_linearization(anomaly, layout, unit)
    parts += _draw_dependency_arrows(anomaly, layout, unit)
    return "".join([*parts, "</svg>"])


def _x_coordinate(position: float, unit: float) -> float:
    return _LEFT_MARGIN + position * unit


def _draw_bar(bar: OperationBar, unit: float) -> str:
    x = _x_coordinate(bar.left, unit)
    width = max((bar.right - bar.left) * unit, 4.0)
    y = _TOP_MARGIN + bar.row * _ROW_HEIGHT + (_ROW_HEIGHT - _BAR_HEIGHT) / 2
    if bar.culprit:
        kind = "culprit"
    elif bar.operation.completed == NEVER:
        kind = "open"
    else:
        kind = "op"
    characters_max = int(width / _CHARACTER_WIDTH)
    text = bar.label
    if len(text) > characters_max:
        text = text[: max(characters_max - 1, 0)] + "…"
    took_ms = (bar.operation.completed_ns - bar.operation.invoked_ns) / 1e6
    tip = f"{bar.label} · process {bar.operation.process} · {bar.operation.line_range} · {took_ms:.3f} ms"
    return (
        f'<g><title>{escape(tip)}</title><rect class="{kind}" x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" '
        f'height="{_BAR_HEIGHT}" rx="4"/><text x="{x + 4:.1f}" y="{y + 15:.1f}">{escape(text)}</text></g>'
    )


def _draw_linearization(anomaly: Anomaly, layout: TimelineLayout, unit: float) -> list[str]:
    """Draws the partial linearization: a line through its points, with the states above."""
    states = {point.operation: point.state for point in anomaly.order}
    steps = sorted((bar for bar in layout.bars if bar.number), key=lambda bar: bar.number)
    if not steps:
        return []
    centers = [
        (_x_coordinate(bar.point, unit), _TOP_MARGIN + (bar.row + 0.5) * _ROW_HEIGHT + _BAR_HEIGHT / 2) for bar in steps
    ]
    vertices = " ".join(f"{x:.1f},{y:.1f}" for x, y in centers)
    parts = [f'<polyline class="way" points="{vertices}"/>']
    labels_end_x = 0.0
    for bar, (x, y) in zip(steps, centers, strict=True):
        state = states[bar.operation.number]
        tip = f"{bar.number}: {bar.label}, then {state}"
        parts.append(f'<g><title>{escape(tip)}</title><circle class="dot" cx="{x:.1f}" cy="{y:.1f}" r="7"/>')
        parts.append(f'<text class="number" x="{x:.1f}" y="{y + 3.5:.1f}">{bar.number}</text></g>')
        half_width = len(state) * _CHARACTER_WIDTH / 2
        if len(steps) <= STATES_MAX and x - half_width > labels_end_x:
            parts.append(f'<text class="state" x="{x:.1f}" y="22">{escape(state)}</text>')
            parts.append(f'<line class="row" x1="{x:.1f}" x2="{x:.1f}" y1="26" y2="{y - 7:.1f}"/>')
            labels_end_x = x + half_width + 6
    return parts


def _draw_dependency_arrows(anomaly: Anomaly, layout: TimelineLayout, unit: float) -> list[str]:
    """Draws a cycle's dependencies, curved so that two arrows between the same bars do not overlap."""
    bars = {bar.operation.number: bar for bar in layout.bars}
    parts = []
    for edge in anomaly.edges:
        if edge.source not in bars or edge.target not in bars:
            continue
        x1, y1 = _operation_bar_center(bars[edge.source], unit)
        x2, y2 = _operation_bar_center(bars[edge.target], unit)
        middle_x = (x1 + x2) / 2
        middle_y = (y1 + y2) / 2
        # The control point of the quadratic curve lies beside the middle, at a right angle to the straight line.
        bend = 0.18
        control_x = middle_x - (y2 - y1) * bend
        control_y = middle_y + (x2 - x1) * bend
        label_x = (control_x + middle_x) / 2
        label_y = (control_y + middle_y) / 2 - 4
        curve = f"M{x1:.1f} {y1:.1f}Q{control_x:.1f} {control_y:.1f} {x2:.1f} {y2:.1f}"
        parts.append(f'<path class="edge" marker-end="url(#tip)" d="{curve}"/>')
        parts.append(f'<text class="why" x="{label_x:.1f}" y="{label_y:.1f}">{escape(edge.label)}</text>')
    return parts


def _operation_bar_center(bar: OperationBar, unit: float) -> tuple[float, float]:
    return _x_coordinate((bar.left + bar.right) / 2, unit), _TOP_MARGIN + (bar.row + 0.5) * _ROW_HEIGHT


def render_html(verdicts: Sequence[Verdict], name: str) -> str:
    """Returns a standalone page with each model's verdict, and each anomaly as text, timeline and table."""
    title = f"{name}: {worst_result(verdicts)}"
    parts = [
        f'<!doctype html><html lang="en"><head><meta charset="utf-8"><title>{escape(title)}</title>',
        f"<style>{_PAGE_STYLE}</style></head><body><h1>{escape(name)}: <span>{worst_result(verdicts)}</span></h1>",
    ]
    parts += [
        f"<p>Model <code>{escape(verdict.model)}</code>: {verdict.answer}. {escape(verdict.summary)}. "
        f"{verdict.operations} operations, {verdict.steps} steps, {verdict.elapsed_s:.3f} s.</p>"
        for verdict in verdicts
    ]
    for anomaly in (anomaly for verdict in verdicts for anomaly in verdict.anomalies):
        parts.append(f"<h2>{escape(anomaly.name)}</h2><p>{escape(anomaly.text)}</p>")
        left_out = len(anomaly.operations) - OPERATIONS_MAX
        if left_out > 0:
            parts.append(f"<p>The oldest {left_out} operations are not drawn.</p>")
        parts.append(f"<figure>{render_svg(anomaly)}</figure>{_operations_table(anomaly)}")
    return "".join([*parts, "</body></html>\n"])


def _operations_table(anomaly: Anomaly) -> str:
    places = {point.operation: (number, point.state) for number, point in enumerate(anomaly.order, 1)}
    rows = ["<table><tr><th>lines</th><th>process</th><th>operation</th><th>order</th><th>then</th></tr>"]
    for operation in anomaly.operations[-OPERATIONS_MAX:]:
        number, state = places.get(operation.number, ("", ""))
        label = anomaly.labels.get(operation.number, operation.f)
        cells = (operation.line_range.removeprefix("lines "), operation.process, label, number, state)
        row = "".join(f"<td>{escape(str(cell))}</td>" for cell in cells)
        rows.append(f"<tr{' class=culprit' if operation.number in anomaly.culprits else ''}>{row}</tr>")
    return "".join([*rows, "</table>"])


def render_text(anomaly: Anomaly, columns: int = 40) -> Sequence[str]:
    """Returns the timeline as text, with one line per operation in invocation order."""
    layout = compute_layout(anomaly)
    scale = max(columns - 1, 1) / layout.width
    names = [f"process {bar.operation.process}" for bar in layout.bars]
    name_width = max(map(len, names), default=0)
    drawn = []
    for bar, name in zip(layout.bars, names, strict=True):
        left = round(bar.left * scale)
        right = round(bar.right * scale)
        field = [" "] * columns
        field[left : right + 1] = ["-"] * (right + 1 - left)
        field[left] = "|"
        field[right] = ">" if bar.operation.completed == NEVER else "|"
        if bar.number:
            mark = f"#{bar.number}"
        elif bar.culprit:
            mark = "!!"
        else:
            mark = "?"
        drawn.append(f"{name:<{name_width}}  {''.join(field)}  {mark:<4} {bar.label}  ({bar.operation.line_range})")
    if layout.left_out:
        drawn.insert(0, f"({layout.left_out} older operations are left out)")
    return drawn
