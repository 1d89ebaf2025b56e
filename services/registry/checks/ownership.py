"""Assigns checks to processes by incrementally maintained rendezvous hashing.

Thaler, Ravishankar, "Using Name-Based Mappings to Increase Hit Rates", IEEE/ACM Transactions on Networking 6(1), 1998:
every process computes the same score for each (process, check), and the process with the highest score owns the check.
A joining process takes only the checks it wins. When one leaves, only its checks move, evenly to the others.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from xxhash import xxh3_64_intdigest

from services.registry.domain import fold_case

_NO_OWNER = (-1, "")
"""The score and owner of a check while there is no registry process. Any real score is higher."""


class OwnershipChanges(NamedTuple):
    """The health checks whose ownership this process has gained or lost."""

    gained: list[str]
    lost: list[str]


def make_check_key(node: str, check_id: str) -> str:
    """Returns the case-folded key of a check. Names contain no control characters, so keys are unique."""
    return fold_case(f"{node}\0{check_id}")


def split_check_key(key: str) -> tuple[str, str]:
    """Splits a health check's key into the node name and the check ID."""
    node, _, check_id = key.partition("\0")
    return node, check_id


class CheckOwnership:
    """Tracks which registry process runs each health check. `name` is the name of this process."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._seeds: dict[str, int] = {}
        """The hash seed of each live process, by name."""
        self._owners: dict[str, tuple[int, str]] = {}
        """The hash score and owning process of each check, or _NO_OWNER."""
        self._owned_keys: dict[str, None] = {}
        """The keys of the checks that this process owns, as an ordered set."""

    def __len__(self) -> int:
        return len(self._owned_keys)

    def __contains__(self, key: str) -> bool:
        return key in self._owned_keys

    def __iter__(self) -> Iterator[str]:
        return iter(self._owned_keys)

    def all_keys(self) -> list[str]:
        return list(self._owners)

    def owner(self, key: str) -> str:
        """Returns the registry process that runs a check, or "" if the check is unknown or no process is available."""
        _, owner = self._owners.get(key, _NO_OWNER)
        return owner

    def add(self, key: str) -> bool:
        """Adds a check if it is new. Returns whether this process owns it. O(processes)."""
        if key not in self._owners:
            self._assign_owner(key)
        return key in self._owned_keys

    def discard(self, key: str) -> bool:
        """Removes a check. Returns whether this process owned it."""
        self._owners.pop(key, None)
        was_owned = key in self._owned_keys
        self._owned_keys.pop(key, None)
        return was_owned

    def set_processes(self, processes: Sequence[str]) -> OwnershipChanges:
        """Sets the live processes and returns the checks that this one gained and lost. O(checks) per new process."""
        seeds = {name: xxh3_64_intdigest(name.encode()) for name in processes}
        joined = [name for name in seeds if name not in self._seeds]
        departed = {name for name in self._seeds if name not in seeds}
        if not joined and not departed:
            return OwnershipChanges([], [])
        owned_before = dict(self._owned_keys)
        self._seeds = seeds
        for key, current in list(self._owners.items()):
            _, owner = current
            if owner in departed:
                self._assign_owner(key)
                continue
            # The owner already has the highest score of the earlier processes, so only a new one can win.
            raw = key.encode()
            candidates = ((xxh3_64_intdigest(raw, seeds[name]), name) for name in joined)
            winner = max([current, *candidates])
            if winner is not current:
                self._set_owner(key, winner)
        gained = [key for key in self._owned_keys if key not in owned_before]
        lost = [key for key in owned_before if key not in self._owned_keys]
        return OwnershipChanges(gained, lost)

    def _assign_owner(self, key: str) -> None:
        raw = key.encode()
        candidates = ((xxh3_64_intdigest(raw, seed), name) for name, seed in self._seeds.items())
        self._set_owner(key, max(candidates, default=_NO_OWNER))

    def _set_owner(self, key: str, winner: tuple[int, str]) -> None:
        self._owners[key] = winner
        _, owner = winner
        if owner == self._name:
            self._owned_keys[key] = None
        else:
            self._owned_keys.pop(key, None)
