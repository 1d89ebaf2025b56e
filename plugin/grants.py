"""The rules by which `orrery users` finds grants that can never match a request.

A service declares its `GrantRules` as `GRANT_RULES` in `operations/grants.py`. Without that module, the defaults apply.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from string import ascii_letters, digits

from cluster.users.records import ALL, Grant

COMMON_ACTIONS = ("read", "write", "admin", ALL)
"""The actions that every service has."""
NAME_CHARACTERS = frozenset(ascii_letters + digits + "._-")


@dataclass(frozen=True, slots=True)
class ResourceRules:
    """The valid actions and names for one kind of resource."""

    actions: Sequence[str] = ()
    """The only valid actions. If it is empty, the common actions and `GrantRules.extra_actions` are valid."""
    allowed_characters: frozenset[str] | None = None
    """The only characters that a name can contain, or None for all."""
    forbidden_characters: frozenset[str] = frozenset()
    is_lowercase: bool = False
    check_name: Callable[[Grant, str], str] | None = None
    """A function that returns why a grant's name or prefix cannot match, or an empty string. It runs last."""


@dataclass(frozen=True, slots=True)
class GrantRules:
    """The actions and resources of one service."""

    default: ResourceRules = ResourceRules()
    """The rules for a grant without `--kind`."""
    kinds: Mapping[str, ResourceRules] = field(default_factory=dict)
    """The rules for each value of `--kind`. A grant for all services can use any kind, so kinds must be unique."""
    extra_actions: Sequence[str] = ()
    """The service's actions in addition to COMMON_ACTIONS, except those that only one kind has."""
    allows_urls: bool = False
    """Whether the name of a resource can be an ARN or a URL."""
