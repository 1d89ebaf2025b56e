"""Renders the summary chart of docs/figures.md as SVG."""

import math
from collections.abc import Sequence
from xml.sax.saxutils import escape

from bench.report import Headline, format_ratio

WIDTH = 860
LABEL_WIDTH = 430
VALUE_WIDTH = 48
TOP = 48
ROW_HEIGHT = 22
# The background is opaque, so the chart is readable even if the page's theme differs from the browser's.
STYLE = (
    "text{font:12px sans-serif;fill:#1f2328}.background{fill:#fff}line{stroke:#d0d7de}.parity{stroke:#656d76}"
    ".better{fill:#0969da}.worse{fill:#bc4c00}"
    "@media(prefers-color-scheme:dark){text{fill:#e6edf3}.background{fill:#0d1117}line{stroke:#30363d}"
    ".parity{stroke:#8d96a0}.better{fill:#4493f8}.worse{fill:#f0883e}}"
)


def render_chart(headlines: Sequence[Headline]) -> str:
    """Draws one bar per headline, from parity to its ratio, on a logarithmic axis."""
    exponents = [math.log2(headline.ratio) for headline in headlines]
    low = math.floor(min([-1, *exponents]))
    high = math.ceil(max([1, *exponents]))
    left = LABEL_WIDTH + VALUE_WIDTH
    right = WIDTH - VALUE_WIDTH
    bottom = TOP + ROW_HEIGHT * len(headlines)

    def x_of(exponent: float) -> float:
        return left + (right - left) * (exponent - low) / (high - low)

    def text(x: float, y: float, anchor: str, content: str) -> str:
        return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(content)}</text>'

    parity = x_of(0)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + 12}" role="img">',
        f"<title>Performance of Orrery relative to its peers</title><style>{STYLE}</style>",
        '<rect class="background" width="100%" height="100%" rx="6"/>',
        text(parity - 8, 18, "end", "← peer is faster"),
        text(parity + 8, 18, "start", "Orrery is faster →"),
    ]
    for tick in range(low, high + 1):
        x = x_of(tick)
        style = ' class="parity"' if tick == 0 else ""
        parts.append(f'<line{style} x1="{x:.0f}" x2="{x:.0f}" y1="{TOP - 4}" y2="{bottom}"/>')
        parts.append(text(x, TOP - 10, "middle", f"{2**tick}x" if tick >= 0 else f"1/{2**-tick}"))
    for row, (headline, exponent) in enumerate(zip(headlines, exponents, strict=True)):
        x = x_of(exponent)
        y = TOP + row * ROW_HEIGHT
        is_better = exponent >= 0
        parts += [
            text(LABEL_WIDTH, y + 15, "end", f"{headline.workload} (vs. {headline.peer_name})"),
            f'<rect class="{"better" if is_better else "worse"}" x="{min(x, parity):.0f}" y="{y + 4}" '
            f'width="{max(1.0, abs(x - parity)):.0f}" height="14"/>',
            text(x + (5 if is_better else -5), y + 15, "start" if is_better else "end", format_ratio(headline.ratio)),
        ]
    return "\n".join([*parts, "</svg>\n"])
