"""The description of a service's data, which `orrery explore` compares between runs.

A service that holds application data defines this function in `operations/state.py`:

    async def read_state(api: ServiceApiClient, variables: Mapping[str, str], state: ServiceState) -> None

`variables` are those of `orrery env`. The function changes no data, and raises HttpError or OSError. It omits what
records only the history of the data, such as revisions, offsets and delivery counts. The explorer masks generated
values, and splits JSON and other encodings into fields.

A service in which applications keep heartbeats and leases also defines this function. It replaces each stored value
with the result of `age`, which moves the times in it back:

    async def age_data(api: ServiceApiClient, variables: Mapping[str, str], age: Callable[[bytes], bytes]) -> None
"""

from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from typing import Any, TypeVar
from urllib.parse import quote

from plugin.service_api import ServiceApiClient

T = TypeVar("T")

ENTRIES_MAX = 20_000
"""The number of one service's entries above which it is not compared."""
PLACE_ENTRIES_MAX = 5000
"""The limit for one table, queue or key. A large table of seed data thus does not exclude the others."""
VALUE_BYTES_MAX = 1 << 20
"""The size above which only a value's digest is compared."""


class TooManyEntries(Exception):
    """A service has more than ENTRIES_MAX entries."""


@dataclass(slots=True)
class ServiceState:
    """The data of one service. A place is a protocol and a table, key, bucket or queue, such as `s3:uploads`."""

    entries: list[tuple[str, Mapping[str, object]]] = field(default_factory=list)
    """The place and the fields of each row, key, object or message. Their order has no meaning."""
    gaps: dict[str, str] = field(default_factory=dict)
    """The reason for each place that could not be read, such as `it is locked`."""
    sequences: dict[str, int] = field(default_factory=dict)
    """The last value of each generator of IDs. A correct recovery may skip IDs."""

    def add(self, place: str, fields: Mapping[str, object]) -> None:
        """Adds an entry. A value is None, a Boolean, a number, text, bytes, or a list or mapping of values."""
        self.require_room(1)
        self.entries.append((place, fields))

    async def collect(self, place: str, items: AsyncIterator[T]) -> list[T]:
        """Returns all items of a place. If they exceed PLACE_ENTRIES_MAX, it records a gap and returns none."""
        collected = []
        async for item in items:
            collected.append(item)
            if len(collected) > PLACE_ENTRIES_MAX:
                self.skip_large_place(place)
                return []
        return collected

    def require_room(self, count: int) -> None:
        """Raises TooManyEntries unless `count` further entries fit."""
        if len(self.entries) + count > ENTRIES_MAX:
            raise TooManyEntries(f"it has more than {ENTRIES_MAX:,} entries")

    def skip_large_place(self, place: str) -> None:
        """Records that a place exceeds PLACE_ENTRIES_MAX."""
        self.gaps[place] = f"it has more than {PLACE_ENTRIES_MAX:,} entries"


async def list_all(api: ServiceApiClient, path: str, list_field: str) -> AsyncIterator[Any]:
    """Yields the items of all pages of a JSON API that has `page_token` and `next_page_token`."""
    separator = "&" if "?" in path else "?"
    token = ""
    while True:
        page = await api.request(f"{path}{separator}page_token={quote(token, safe='')}")
        for item in page[list_field]:
            yield item
        token = page["next_page_token"]
        if not token:
            return
