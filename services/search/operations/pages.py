"""The search service's console page."""

import re
from pathlib import Path

from plugin.pages import ServicePages

PAGES = ServicePages(
    directory=Path(__file__).with_name("page"),
    titles={"search": "Search"},
    # Unlike `_search`, `_msearch` cannot open a scroll, and its path does not contain an index name.
    api_paths=re.compile(r"/v1/search/indexes|/_msearch"),
)
