"""The permissions of the search service. Resources are the names of indexes."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from cluster.pipeline.permissions import ADMIN, PUBLIC, READ, Permission
from services.search.errors import SearchError

PERMISSIONS: dict[str, Permission] = {
    "Search/ListIndexes": READ,
    "Search/RebuildIndex": ADMIN.on("name"),
    # The REST API authenticates its clients itself, because request bodies and aliases also name indexes.
    **{f"{method} /{{path...}}": PUBLIC for method in ("GET", "PUT", "POST", "DELETE")},
}


@dataclass(frozen=True, slots=True)
class Caller:
    """A client. Both functions take an action and an index name, or None for the whole service."""

    name: str = ""
    allows: Callable[[str, str | None], bool] = lambda action, index: True
    authorize: Callable[[str, str | None], bool] = lambda action, index: True
    """Like `allows`, but records a denial in the audit log."""
    denied_status: int = 403
    denies: Callable[[str, str], bool] = lambda action, alias: False
    """Whether a denial names an alias. An alias needs no allowance, because those of its indexes apply."""
    further_actions: str = ""
    """The text that follows the action in an error, if `authorize` requires others too."""

    def require(self, action: str, index: str | None) -> None:
        """Raises SearchError unless the client may perform the action."""
        if not self.authorize(action, index):
            reason = f"no permissions for [{action}{self.further_actions}] and User [name={self.name}]"
            raise SearchError("security_exception", reason, self.denied_status)

    def reject_denied_alias(self, action: str, name: str) -> None:
        """Raises SearchError if a denial applies to the name that a request uses, which may be an alias."""
        if self.denies(action, name):
            self.require(action, name)

    def require_scroll(self, indexes: Iterable[str], aliases: Iterable[str]) -> None:
        """Raises SearchError unless the client may still read an open scroll's indexes through its aliases."""
        for index in indexes:
            self.require("read", index)
        for alias in aliases:
            self.reject_denied_alias("read", alias)

    def also_performing(self, other: str) -> "Caller":
        """Returns this client for a request that also performs the action `other` on every index that it selects."""
        return replace(
            self,
            allows=lambda action, index: self.allows(action, index) and self.allows(other, index),
            authorize=lambda action, index: self.authorize(action, index) and self.authorize(other, index),
            denies=lambda action, name: self.denies(action, name) or self.denies(other, name),
            further_actions=f",{other}",
        )


UNRESTRICTED = Caller()
