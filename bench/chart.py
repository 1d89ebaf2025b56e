"""Renders the summary chart of docs/figures.md as SVG."""

import math
from collections.abc import Sequence
from typing import NamedTuple
from xml.sax.saxutils import escape

from bench.report import Headline, format_ratio

WIDTH = 860
LABEL_WIDTH = 430
VALUE_WIDTH = 48
TOP = 48
ROW_HEIGHT = 22
BAR_HEIGHT = 14
BASELINE = 15
"""The distance from the top of a row to the baseline of its text. All sizes are in pixels."""
# The background is opaque, so the chart is readable even if the page's theme differs from the browser's.
STYLE = (
    "text{font:12px sans-serif;fill:#1f2328}.background{fill:#fff}line{stroke:#d0d7de}.parity{stroke:#656d76}"
    ".better{fill:#0969da}.worse{fill:#bc4c00}"
    "@media(prefers-color-scheme:dark){text{fill:#e6edf3}.background{fill:#0d1117}line{stroke:#30363d}"
    ".parity{stroke:#8d96a0}.better{fill:#4493f8}.worse{fill:#f0883e}}"
)


class _Axis(NamedTuple):
    """The horizontal axis. Its ends are base-2 logarithms of ratios, and `low < 0 < high`."""

    low: int
    high: int

    def x_of(self, exponent: float) -> float:
        """Returns the position of the ratio `2**exponent`."""
        left = LABEL_WIDTH + VALUE_WIDTH
        right = WIDTH - VALUE_WIDTH
        return left + (right - left) * (exponent - self.low) / (self.high - self.low)


def render_chart(headlines: Sequence[Headline]) -> str:
    """Draws one bar per headline, from parity to its ratio, on a logarithmic axis."""
    exponents = [math.log2(headline.ratio) for headline in headlines]
    low = math.floor(min([-1, *exponents]))
    high = math.ceil(max([1, *exponents]))
    axis = _Axis(low, high)
    parity = axis.x_of(0)
    bottom = TOP + ROW_HEIGHT * len(headlines)
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + 12}" role="img">',
        f"<title>Performance of Orrery relative to its peers</title><style>{STYLE}</style>",
        '<rect class="background" width="100%" height="100%" rx="6"/>',
        _text(parity - 8, 18, "end", "← peer is faster"),
        _text(parity + 8, 18, "start", "Orrery is faster →"),
    ]
    for exponent in range(low, high + 1):
        elements += _grid_line(axis, exponent, bottom)
    for row, headline in enumerate(headlines):
        elements += _bar(axis, headline, TOP + row * ROW_HEIGHT)
    elements.append("</svg>\n")
    return "\n".join(elements)


def _grid_line(axis: _Axis, exponent: int, bottom: int) -> list[str]:
    """Returns the vertical line at the ratio `2**exponent`, and its label."""
    x = axis.x_of(exponent)
    style = ' class="parity"' if exponent == 0 else ""
    label = f"{2**exponent}x" if exponent >= 0 else f"1/{2**-exponent}"
    return [
        f'<line{style} x1="{x:.0f}" x2="{x:.0f}" y1="{TOP - 4}" y2="{bottom}"/>',
        _text(x, TOP - 10, "middle", label),
    ]


def _bar(axis: _Axis, headline: Headline, top: int) -> list[str]:
    """Returns the label, the bar and the value of one row."""
    parity = axis.x_of(0)
    x = axis.x_of(math.log2(headline.ratio))
    ratio = format_ratio(headline.ratio)
    if headline.ratio >= 1:
        style = "better"
        value = _text(x + 5, top + BASELINE, "start", ratio)
    else:
        style = "worse"
        value = _text(x - 5, top + BASELINE, "end", ratio)
    left = min(x, parity)
    width = max(1.0, abs(x - parity))
    return [
        _text(LABEL_WIDTH, top + BASELINE, "end", f"{headline.workload} (vs. {headline.peer_name})"),
        f'<rect class="{style}" x="{left:.0f}" y="{top + 4}" width="{width:.0f}" height="{BAR_HEIGHT}"/>',
        value,
    ]


def _text(x: float, y: float, anchor: str, content: str) -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(content)}</text>'
