"""The search service's console page."""

import re
from pathlib import Path

from plugin.pages import ServicePages

PAGES = ServicePages(
    directory=Path(__file__).with_name("page"),
    titles={"search": "Search"},
    # These routes were released, although the page now uses calls. `_msearch` cannot open a scroll.
    api_paths=re.compile(r"/v1/search/indexes|/_msearch"),
)
