"""Generates the Grafana dashboards from the services' panels: `make dashboards`. A test checks they are current."""

import json
import sys
from pathlib import Path

from cluster.deployment.catalog import import_service_module, services_with_module
from plugin.panels import Panel, RequestMetricSpec

FOLDER = Path(__file__).resolve().parent.parent / "deploy" / "grafana" / "dashboards"
DATASOURCE = {"type": "prometheus", "uid": "prometheus"}
PANEL_WIDTH = 8
PANEL_HEIGHT = 7
COLUMNS = 3
SATURATION = (
    Panel("CPU", "rate(process_cpu_seconds_total{SELECTED}[$__rate_interval])", unit="percentunit"),
    Panel(
        "Event loop lag, p99",
        "histogram_quantile(0.99, rate(orrery_event_loop_lag_seconds_bucket{SELECTED}[$__rate_interval]))",
        unit="s",
    ),
    Panel("Memory", "process_resident_memory_bytes{SELECTED}", unit="bytes"),
    Panel("Open files", "process_open_fds{SELECTED} / process_max_fds{SELECTED}", unit="percentunit"),
)
"""Resource saturation panels, common to all processes."""
OVERVIEW = (
    Panel("Processes up", 'sum by (service) (up{job="orrery"})', "{{service}}"),
    Panel(
        "Raft groups without a leader",
        "max by (service) (sum by (service, node) (orrery_raft_groups))"
        ' - sum by (service) (orrery_raft_groups{role="leader"})',
        "{{service}}",
    ),
    Panel(
        "Free disk space above the reserve",
        "orrery_disk_free_bytes - orrery_disk_kept_free_bytes",
        unit="bytes",
    ),
    Panel("Clock skew", "orrery_clock_ahead_seconds", unit="s"),
    Panel("Joining or recovering members", "orrery_raft_joining + orrery_raft_recovering"),
    Panel(
        "WAL fsync latency, p50",
        "histogram_quantile(0.5, rate(etcd_disk_wal_fsync_duration_seconds_bucket[$__rate_interval]))",
        unit="s",
    ),
    *(panel._replace(query=panel.query.replace("{SELECTED}", "")) for panel in SATURATION),
)


def dashboards() -> dict[str, str]:
    """Returns the contents of each dashboard by file name."""
    texts = {"orrery.json": _render_dashboard("orrery", OVERVIEW)}
    for service in services_with_module("operations.panels"):
        part = import_service_module(service, "operations.panels")
        texts[f"{service}.json"] = _render_dashboard(
            service, (*_request_panels(part.REQUESTS), *part.PANELS, *SATURATION)
        )
    return texts


def _request_panels(requests: RequestMetricSpec | None) -> tuple[Panel, ...]:
    """Returns the panels for request rate, errors and latency."""
    if requests is None:
        return ()
    histogram = requests.histogram
    kind = requests.kind
    took = f"sum by (le) (rate({histogram}_bucket{{{requests.labels}}}[$__rate_interval]))"
    counted = f"sum by ({kind}) (rate({histogram}_count{{{requests.labels}}}[$__rate_interval]))"
    return (
        Panel("Requests", counted, f"{{{{{kind}}}}}", "reqps"),
        Panel("Errors", f"sum by (node) (rate({requests.errors}[$__rate_interval]))", unit="reqps"),
        Panel("Latency, p99", f"histogram_quantile(0.99, {took})", "99%", "s"),
    )


def _render_dashboard(name: str, panels: tuple[Panel, ...]) -> str:
    selected = f'service="{name}", node=~"$node"'
    variables = [] if name == "orrery" else [_template_variable("node", f'label_values(up{{service="{name}"}}, node)')]
    document = {
        "uid": f"orrery-{name}",
        "title": "Orrery" if name == "orrery" else f"Orrery: {name}",
        "tags": ["orrery"],
        "links": [{"type": "dashboards", "tags": ["orrery"], "title": "", "keepTime": True}],
        "schemaVersion": 39,
        "refresh": "10s",
        "time": {"from": "now-1h", "to": "now"},
        "templating": {"list": variables},
        "panels": [_render_panel(at, panel, selected) for at, panel in enumerate(panels)],
    }
    return json.dumps(document, indent=1) + "\n"


def _template_variable(name: str, query: str) -> dict[str, object]:
    return {
        "name": name,
        "type": "query",
        "datasource": DATASOURCE,
        "query": query,
        "refresh": 2,
        "multi": True,
        "includeAll": True,
        "allValue": ".*",
        "current": {"text": "All", "value": "$__all"},
    }


def _render_panel(at: int, panel: Panel, selected: str) -> dict[str, object]:
    row, column = divmod(at, COLUMNS)
    place = {"x": column * PANEL_WIDTH, "y": row * PANEL_HEIGHT, "w": PANEL_WIDTH, "h": PANEL_HEIGHT}
    return {
        "id": at + 1,
        "type": "timeseries",
        "title": panel.title,
        "datasource": DATASOURCE,
        "gridPos": place,
        "fieldConfig": {"defaults": {"unit": panel.unit, "min": 0}, "overrides": []},
        "targets": [{"refId": "A", "expr": panel.query.replace("SELECTED", selected), "legendFormat": panel.legend}],
    }


if __name__ == "__main__":
    FOLDER.mkdir(parents=True, exist_ok=True)
    for name, text in dashboards().items():
        (FOLDER / name).write_text(text)
    print("dashboards written", file=sys.stderr)
