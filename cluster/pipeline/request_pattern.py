"""Patterns that select requests: `PROTOCOL[:OPERATION[:RESOURCE]]`, in which each part is a glob pattern."""

from collections.abc import Collection, Iterable, Mapping
from difflib import get_close_matches
from fnmatch import fnmatchcase
from typing import NamedTuple

PATTERN_CHARACTERS_MAX = 1024


class RequestPattern(NamedTuple):
    """A pattern. Protocols and operations match regardless of case, and resources match exactly."""

    protocol: str = "*"
    operation: str = "*"
    resource: str = "*"

    @staticmethod
    def parse(text: str) -> "RequestPattern":
        """Parses a pattern. A missing or empty part matches everything. Raises ValueError."""
        if len(text) > PATTERN_CHARACTERS_MAX:
            raise ValueError(f"a pattern has at most {PATTERN_CHARACTERS_MAX} characters")
        protocol, operation, resource = (*text.split(":", 2), "", "")[:3]
        return RequestPattern(protocol.lower() or "*", operation.lower() or "*", resource or "*")

    def matches_protocol(self, protocol: str) -> bool:
        return fnmatchcase(protocol, self.protocol)

    def matches(self, protocol: str, operation: str, resources: Iterable[str]) -> bool:
        """Returns whether a request matches. One matching resource is enough."""
        if not (self.matches_protocol(protocol) and fnmatchcase(operation.lower(), self.operation)):
            return False
        return self.matches_resources(resources)

    def matches_resources(self, resources: Iterable[str]) -> bool:
        return self.resource == "*" or any(
            each == self.resource or fnmatchcase(each, self.resource) for each in resources
        )

    def resembles(self, protocol: str, operation: str, resources: Iterable[str]) -> bool:
        """Returns whether a request has the pattern's protocol, and its resource or a similar operation."""
        if not self.matches_protocol(protocol):
            return False
        name = operation.lower()
        has_similar_operation = fnmatchcase(name, f"*{self.operation}*") or name in self.operation
        has_resource = self.resource != "*" and self.matches_resources(resources)
        return has_similar_operation or has_resource

    def validate(self, operations: Mapping[str, Collection[str]]) -> None:
        """Raises ValueError if the pattern can match none of these operations, which are listed by protocol."""
        protocols = list(filter(self.matches_protocol, operations))
        if not protocols:
            advice = "; http needs the gateway, or --http" if self.protocol == "http" else ""
            known = ", ".join(sorted(operations))
            raise ValueError(f"no protocol matches {self.protocol!r}; there are: {known}{advice}")
        names = {name.lower(): name for protocol in protocols for name in operations[protocol]}
        if not any(fnmatchcase(name, self.operation) for name in names):
            nearest = [names[name] for name in get_close_matches(self.operation, names, n=3, cutoff=0.4)]
            advice = f"; did you mean {' or '.join(nearest)}?" if nearest else ""
            raise ValueError(f"no operation of {', '.join(sorted(protocols))} matches {self.operation!r}{advice}")
