"""The telemetry service's console pages. See docs/decisions/0091-console-pages.md."""

import re
from pathlib import Path

from plugin.pages import ServicePages

PAGES = ServicePages(
    directory=Path(__file__).with_name("page"),
    titles={"traces": "Traces", "map": "Service map", "logs": "Logs", "metrics": "Metrics", "alerts": "Alerts"},
    api_paths=re.compile(
        r"/v1/telemetry/(?:traces|traces/[0-9a-f]{1,32}|logs|services|dependencies)"
        r"|/api/v1/(?:query_range|metadata|labels|label/[A-Za-z0-9_]++/values)"
    ),
    libraries={"plotly.js": "plotly/package_data/plotly.min.js"},
)
