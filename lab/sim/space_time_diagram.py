"""Draws a recorded run as a space-time diagram: one vertical line per host, and one arrow per message.

See Lamport, "Time, Clocks, and the Ordering of Events in a Distributed System" (CACM, 1978). Time is not to scale: each
row is one event, so that events within the same microsecond are distinguishable.
"""

from collections import deque
from collections.abc import Collection, Sequence
from html import escape

from lab.sim.columns import column_names, event_column
from runtime.sim import TraceEvent

EVENTS_MAX = 4000
"""Maximum events in a diagram; only the latest are drawn, because browsers are slow with more."""
ROW = 14
COLUMN = 190
LEFT = 90
TOP = 40
HOST_HEADER_INTERVAL_ROWS = 70
"""Number of rows after which the host names are repeated, so that they are always on screen."""
STYLE = (
    "text{font:11px sans-serif;fill:#222;paint-order:stroke;stroke:#fff;stroke-width:3px}"
    ".t{fill:#777;text-anchor:end}.h{font-weight:bold;text-anchor:middle}"
    "line{stroke:#bbb}.m{stroke:#2a6fb0;marker-end:url(#a)}.l{stroke:#c33;stroke-dasharray:3 3}circle{fill:#222}"
)


def match_sends_to_receives(log: Sequence[TraceEvent]) -> dict[int, int]:
    """Maps the log index of each delivered message's send to the index at which its last byte was received.

    Each direction delivers bytes in order, but one receive may cover several messages, and data in flight when a
    connection breaks is never received.
    """
    # The undelivered sends of each pipe, as (stream offset of the message's end, log index).
    pending: dict[int, deque[tuple[int, int]]] = {}
    sent_bytes: dict[int, int] = {}
    received_bytes: dict[int, int] = {}
    receive_by_send: dict[int, int] = {}
    for index, event in enumerate(log):
        if event.what == "sends" and event.pipe:
            sent_bytes[event.pipe] = sent_bytes.get(event.pipe, 0) + event.size
            pending.setdefault(event.pipe, deque()).append((sent_bytes[event.pipe], index))
        elif event.what == "takes" and event.pipe:
            received_bytes[event.pipe] = received_bytes.get(event.pipe, 0) + event.size
            sends = pending[event.pipe]
            while sends:
                end_offset, send_index = sends[0]
                if end_offset > received_bytes[event.pipe]:
                    break
                sends.popleft()
                receive_by_send[send_index] = index
    return receive_by_send


def render_diagram(log: Sequence[TraceEvent], *, only: Collection[str] = ()) -> str:
    """Returns the SVG diagram of all hosts or those in `only`, limited to the last EVENTS_MAX events."""
    arrows = match_sends_to_receives(log)
    hosts = [host for host in column_names(log) if not only or host in only]
    x_by_host = {host: LEFT + COLUMN // 2 + COLUMN * number for number, host in enumerate(hosts)}
    drawable = []
    for index, event in enumerate(log):
        # A message to or from an omitted host would be an empty row.
        has_omitted_peer = event.peer and event.peer not in x_by_host
        if event_column(event) in x_by_host and not has_omitted_peer:
            drawable.append(index)
    shown = drawable[-EVENTS_MAX:]
    y_by_index = {index: TOP + ROW * (row + 1) for row, index in enumerate(shown)}
    width = LEFT + COLUMN * len(hosts)
    height = TOP + ROW * (len(shown) + 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}">',
        f"<style>{STYLE}</style>",
        f'<rect width="{width}" height="{height}" fill="#fff"/>',
        '<defs><marker id="a" markerWidth="8" markerHeight="6" refX="8" refY="3" orient="auto">'
        '<path d="M0,0 L8,3 L0,6 z" fill="#2a6fb0"/></marker></defs>',
    ]
    names: list[str] = []
    for host, x in x_by_host.items():
        parts.append(f'<line x1="{x}" y1="{TOP}" x2="{x}" y2="{height}"/>')
        names += [
            f'<text class="h" x="{x}" y="{TOP - 12 + ROW * row}">{escape(host)}</text>'
            for row in range(0, len(shown) + 1, HOST_HEADER_INTERVAL_ROWS)
        ]
    previous_s = -1.0
    for index, y in y_by_index.items():
        event = log[index]
        x = x_by_host[event_column(event)]
        if event.virtual_s != previous_s:
            parts.append(f'<text class="t" x="{LEFT - 8}" y="{y + 4}">{event.virtual_s:.6f}</text>')
            previous_s = event.virtual_s
        if event.what == "takes":
            continue
        if event.what != "sends":
            parts.append(f'<circle cx="{x}" cy="{y}" r="3"/>')
            parts.append(f'<text x="{x + 7}" y="{y + 4}">{escape(event.what)}</text>')
            continue
        end_x = x_by_host[event.peer]
        end_y = y_by_index.get(arrows[index]) if index in arrows else None
        title = f"<title>{event.size} bytes to {escape(event.peer)}</title>"
        if end_y is None:
            # The message was lost or still in flight, so draw a stub toward its destination.
            stub_x = x + (20 if end_x > x else -20)
            parts.append(f'<line class="l" x1="{x}" y1="{y}" x2="{stub_x}" y2="{y + 8}">{title}</line>')
        else:
            parts.append(f'<line class="m" x1="{x}" y1="{y}" x2="{end_x}" y2="{end_y}">{title}</line>')
    # Draw the names last, on top of everything else.
    parts += names
    parts.append("</svg>\n")
    return "\n".join(parts)
