"""The description of an application's use of a search server."""

from typing import Any, NamedTuple


class Search(NamedTuple):
    path: str
    body: Any
    """A JSON object, or the lines of a multi-search."""
    peer_body: Any = None
    """The same request for OpenSearch, if it spells an option of Elasticsearch differently."""
    needs_painless: bool = False


class Application(NamedTuple):
    definitions: dict[str, Any]
    """The body of a PUT request for each path, in order."""
    documents: dict[str, dict[str, Any]]
    """The sources by index and ID."""
    searches: dict[str, Search]


def typed(kind: str, names: str, **parameters: Any) -> dict[str, Any]:
    """Returns the same field definition for each of the names, which spaces separate."""
    return {name: {"type": kind, **parameters} for name in names.split()}
