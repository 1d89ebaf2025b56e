"""The object store's console pages."""

from pathlib import Path

from plugin.pages import ServicePages

PAGES = ServicePages(directory=Path(__file__).with_name("page"), titles={"buckets": "Objects"}, needs_key=True)
