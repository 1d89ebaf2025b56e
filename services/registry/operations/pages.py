"""The registry's console pages."""

from pathlib import Path

from plugin.pages import ServicePages

PAGES = ServicePages(directory=Path(__file__).with_name("page"), titles={"keys": "Consul"}, closed_to_readers=("keys",))
