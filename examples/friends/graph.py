"""A social graph. A friendship is one edge, from the smaller name to the greater, and queries follow it both ways."""

from collections import Counter
from contextlib import suppress

from examples.web import RequestError
from orrery_client import Condition, Conflict, Delete, Edge, Kv, Node, NodeNotFound, QueryTooLarge, unchanged

FRIEND = "friend"
STEPS_MAX = 6
ITEMS_MAX = 1_000_000
"""A query gives up after this many friendships, because it would take too long."""
NAME_BYTES_MAX = 1024
MOVED_KEYS = 12
"""The keys of one step of the migration. Their people and friendships fit in one change of the graph."""
OLD_PREFIX = "friends/"
"""Release 0.4 stored a friendship in the keys `friends/ann/bob` and `friends/bob/ann`."""


def _friendship(name: str, other: str) -> list[Node | Edge]:
    return [Node(name, "person"), Node(other, "person"), Edge(min(name, other), FRIEND, max(name, other))]


class Graph:
    """Stateless graph queries. Each reads one revision of the graph."""

    def __init__(self, kv: Kv) -> None:
        self._graph = kv.graph("friends", items_max=ITEMS_MAX)
        self._migrate(kv)

    def _migrate(self, kv: Kv) -> None:
        """Moves the friendships of release 0.4 into the graph. Several workers can do this at once."""
        after = ""
        while records := kv.scan(OLD_PREFIX, after=after, limit=MOVED_KEYS):
            elements = list[Node | Edge]()
            keys = list[str]()
            condition = Condition()
            for record in records:
                name, _, other = record.key.removeprefix(OLD_PREFIX).partition("/")
                if not (_is_valid(name) and _is_valid(other)):
                    print(
                        f"friends cannot move {record.key!r:.80}, because a name is too long or not UTF-8", flush=True
                    )
                else:
                    elements += _friendship(name, other)
                    keys += [record.key, f"{OLD_PREFIX}{other}/{name}"]
                    condition &= unchanged(record)
            with suppress(Conflict):  # Another worker has moved some, and a user might have ended one since.
                self._graph.add(elements, when=condition)
                kv.transact(map(Delete, set(keys)), repeat=True)
                after = records[-1].key

    def add_friendship(self, name: str, other: str) -> dict[str, object]:
        """Makes two people friends."""
        _require_two(name, other)
        self._graph.add(_friendship(name, other))
        return {"friends": [name, other]}

    def remove_friendship(self, name: str, other: str) -> dict[str, object]:
        """Ends a friendship."""
        _require_two(name, other)
        self._graph.remove_edge(min(name, other), FRIEND, max(name, other))
        return {"friends": []}

    def friends(self, name: str) -> list[str]:
        """Returns a person's friends."""
        return sorted(self._graph.nodes(name).both(FRIEND).ids().to_list())

    def friends_of_friends(self, name: str) -> dict[str, int]:
        """Returns friends of friends who are not yet friends, each with the number of mutual friends."""
        own = self._graph.snapshot().nodes(name).both(FRIEND)
        known = {name, *own.ids().to_list()}
        return Counter(each for each in own.both(FRIEND).ids().to_list() if each not in known)

    def suggestions(self, name: str, limit: int = 5) -> list[str]:
        """Returns the people with the most mutual friends."""
        common = self.friends_of_friends(name)
        return sorted(common, key=lambda other: (-common[other], other))[:limit]

    def shortest_path(self, source: str, target: str) -> list[str]:
        """Returns a shortest chain of friends."""
        if source == target:
            return [source]
        try:
            if path := self._graph.shortest_path(source, target, direction="both", cost_max=STEPS_MAX):
                return [*map(str, path.nodes)]
        except NodeNotFound:
            pass
        except QueryTooLarge:
            raise RequestError(422, "the search exceeded its limit of friendships") from None
        raise RequestError(404, f"{source} and {target} are not connected within {STEPS_MAX} steps")


def _is_valid(name: str) -> bool:
    encoded = name.encode(errors="replace")
    return len(encoded) <= NAME_BYTES_MAX and encoded.decode() == name


def _require_two(name: str, other: str) -> None:
    if name == other:
        raise RequestError(400, "a friendship needs two different people")
