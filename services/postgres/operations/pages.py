"""The postgres service's console page."""

from pathlib import Path

from plugin.pages import ServicePages

PAGES = ServicePages(
    directory=Path(__file__).with_name("page"), titles={"sql": "PostgreSQL"}, closed_to_readers=("sql",)
)
