"""Full pages that a service adds to the console.

A service declares them in `PAGES` of `services/NAME/operations/pages.py`. The console serves their files at
`/pages/NAME/FILE` and forwards their GET requests from `/api/services/NAME/PATH` to the service. Pages
can also run the functions of `plugin.page_calls`.
`orrery/console/page/pages.js` describes the interface of a page's JavaScript module.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from importlib.util import find_spec
from pathlib import Path


@dataclass(frozen=True, slots=True)
class ServicePages:
    """The console pages of one service."""

    directory: Path
    """The directory that contains one ES module, `PAGE.js`, for each page, and optionally `style.css`."""
    titles: Mapping[str, str]
    """The pages in the navigation bar: the title of each, by name. Other pages are reached by links."""
    api_paths: re.Pattern[str] | None = None
    """The URL paths that the pages may request with GET. They must not modify data."""
    added_query: str = ""
    """Parameters that follow those of each request, and so override them."""
    libraries: Mapping[str, str] = field(default_factory=dict)
    """A map from served file names to files of installed Python packages, given as `package/path`."""
    port: str = ""
    """The name of the port that serves `api_paths`, if it is not the service's usual JSON port."""
    kind: str = ""
    """The kind of resource that `api_paths` reveal, if a `read` grant for that kind is sufficient."""
    closed_to_readers: tuple[str, ...] = ()
    """The pages in `titles` that show nothing without a call that is not `for_readers`."""
    needs_key: bool = False
    """Whether all pages show nothing without a call that `needs_key`."""

    def find_file(self, name: str) -> Path | None:
        """Returns the file that is served as `name`, or None if there is none. Packages are not imported."""
        if name not in self.libraries:
            return next((file for file in self.directory.iterdir() if file.name == name), None)
        package, _, path = self.libraries[name].partition("/")
        spec = find_spec(package)
        if spec is None or spec.origin is None:
            return None
        file = Path(spec.origin).parent / path
        return file if file.is_file() else None
