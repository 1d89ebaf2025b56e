"""Renders SVG bar charts directly, because a plotting library would be the project's largest dependency."""

from xml.sax.saxutils import escape

COLORS = {"orrery": "#2f6fb0", "btree": "#2f6fb0", "lsm": "#4a9a5b", "grpc.aio": "#c98b2b"}
"""Colors of Orrery's engines and the baseline. All others are gray."""
ROW_HEIGHT = 20
BAR_HEIGHT = 15
LEFT = 250
WIDTH = 900


def render_bars(title: str, values: list[tuple[str, str, float]]) -> str:
    """Renders a horizontal bar for each (case, engine, value), scaling each case to its own maximum."""
    largest = {case: max(value for other, _, value in values if other == case) for case, _, _ in values}
    parts: list[str] = []
    y = 40
    previous = ""
    for case, engine, value in values:
        if case != previous:
            y += 12
            parts.append(f'<text x="10" y="{y + 12}">{escape(case)}</text>')
            previous = case
        width = max(1.0, (WIDTH - LEFT - 160) * value / largest[case])
        parts.append(
            f'<rect x="{LEFT}" y="{y}" width="{width:.0f}" height="{BAR_HEIGHT}" fill="{COLORS.get(engine, "#555")}"/>'
            f'<text x="{LEFT + width + 6:.0f}" y="{y + 12}">{escape(engine)} {value:,.0f}</text>'
        )
        y += ROW_HEIGHT
    size = f'width="{WIDTH}" height="{y + 20}" font-family="sans-serif" font-size="12"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size}>'
    return f'{head}<text x="10" y="22" font-size="16">{escape(title)}</text>{"".join(parts)}</svg>\n'
