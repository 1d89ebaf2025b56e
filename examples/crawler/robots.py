"""The Robots Exclusion Protocol (RFC 9309). The standard library's parser lacks wildcards and longest matches."""

import re
from fnmatch import fnmatchcase
from urllib.parse import unquote, urlsplit

AGENT = "orrery-crawler"
DELAY_S_MAX = 60.0


class Robots:
    """The rules of the groups that name this crawler, or else of the groups for `*`."""

    def __init__(self, text: str) -> None:
        groups: dict[str, list[tuple[str, str]]] = {}
        agents: set[str] = set()
        has_rules = False
        for line in text.removeprefix("\ufeff").splitlines():
            name, _, value = line.partition("#")[0].partition(":")
            name = name.strip().lower()
            value = value.strip()
            if name == "user-agent":
                if has_rules:  # This line starts a new group.
                    agents = set()
                    has_rules = False
                agent = value.lower()
                if agent in (AGENT, "*"):
                    agents.add(agent)
                groups.setdefault(agent, [])
            elif name in ("allow", "disallow", "crawl-delay"):
                has_rules = True
                if not value:
                    continue
                for agent in agents:
                    groups[agent].append((name, value))
        lines = groups.get(AGENT, groups.get("*", []))
        delays = [value for name, value in lines if name == "crawl-delay" and re.fullmatch(r"\d+(\.\d+)?", value)]
        self.delay_s = min(max(map(float, delays), default=0.0), DELAY_S_MAX)
        self._rules = [(len(value), name == "allow", _glob(value)) for name, value in lines if name != "crawl-delay"]

    def allows(self, url: str) -> bool:
        """Applies the longest matching rule. `Allow` wins a tie."""
        parts = urlsplit(url)
        target = unquote(parts.path + (f"?{parts.query}" if parts.query else ""))
        matches = ((length, is_allowed) for length, is_allowed, glob in self._rules if fnmatchcase(target, glob))
        return max(matches, default=(0, True))[1]


def _glob(rule: str) -> str:
    pattern = unquote(rule.removesuffix("$")).replace("[", "[[]").replace("?", "[?]")
    return pattern if rule.endswith("$") else pattern + "*"
