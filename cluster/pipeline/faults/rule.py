"""The syntax of fault rules: `PROTOCOL:OPERATION[:RESOURCE][#NTH] FAULT[=VALUE]`."""

import re
from difflib import get_close_matches
from typing import Final, Literal, NamedTuple, TypeAlias, get_args

from cluster.pipeline.request_pattern import PATTERN_CHARACTERS_MAX, RequestPattern
from runtime.durations import parse_duration

FaultKind: TypeAlias = Literal[
    "drop-request",
    "drop-response",
    "error",
    "error-after",
    "delay",
    "delay-response",
    "partial",
    "duplicate",
    "stale",
    "rebalance",
    "compacted",
    "silence",
    "outage",
    "kill-client",
    "kill-client-after",
]

DROP_REQUEST: Final = "drop-request"
"""The connection is closed, and the request is not applied."""
DROP_RESPONSE: Final = "drop-response"
"""The request is applied, and the connection is closed without a response."""
ERROR: Final = "error"
"""The request is not applied, and gets an error."""
ERROR_AFTER: Final = "error-after"
"""The request is applied, and gets an error that the original system returns for an unknown outcome."""
DELAY: Final = "delay"
"""The request is applied late, even if its client has left."""
DELAY_RESPONSE: Final = "delay-response"
PARTIAL: Final = "partial"
DUPLICATE: Final = "duplicate"
STALE: Final = "stale"
REBALANCE: Final = "rebalance"
COMPACTED: Final = "compacted"
SILENCE: Final = "silence"
"""The request is applied but gets no response, and its connection stays open."""
OUTAGE: Final = "outage"
"""Like `drop-request`, but `#NTH` also selects all later matches, so that every retry fails."""
KILL_CLIENT: Final = "kill-client"
"""The process that sent the request gets SIGKILL, and the request is not applied."""
KILL_CLIENT_AFTER: Final = "kill-client-after"
"""The request is applied, and the process that sent it gets SIGKILL instead of a response."""

KINDS: tuple[FaultKind, ...] = get_args(FaultKind)
NETWORK_KINDS: frozenset[FaultKind] = frozenset({DROP_REQUEST, DROP_RESPONSE, DELAY, DELAY_RESPONSE})
"""The faults that a network can cause in any protocol."""
ERROR_KINDS: frozenset[FaultKind] = frozenset({ERROR, ERROR_AFTER})
DELAY_KINDS: frozenset[FaultKind] = frozenset({DELAY, DELAY_RESPONSE})
KILL_KINDS: frozenset[FaultKind] = frozenset({KILL_CLIENT, KILL_CLIENT_AFTER})
BASE_KINDS: dict[FaultKind, FaultKind] = {
    SILENCE: DELAY_RESPONSE,
    OUTAGE: DROP_REQUEST,
    KILL_CLIENT: DROP_REQUEST,
    KILL_CLIENT_AFTER: DELAY_RESPONSE,
}
"""The derived faults, each with the network fault that a protocol produces for it. See `derived.py`."""

SYNTAX = "PROTOCOL:OPERATION[:RESOURCE][#NTH] FAULT[=VALUE]"
DELAY_S_MAX = 3600.0
NTH_MAX = 10**9

_NTH = re.compile(r"#([0-9]++)(?:@([\w.<>]++))?\Z")
_CODE = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_GLOB_CHARACTER = re.compile(r"[*?\[#\s]")


class Rule(NamedTuple):
    """A parsed rule."""

    text: str
    pattern: RequestPattern
    nth: int
    """The number of the matching request that gets the fault, from 1. With 0, every matching request gets it."""
    kind: FaultKind
    code: str = ""
    """The name of the error, or empty for the protocol's default."""
    delay_s: float = 0.0
    sender: str = ""
    """The `SENDER` of `#NTH@SENDER`, or empty. A node needs a client's port, and counts only that port's requests.

    In the rules that `orrery explore` reports, it is a function, which stands for the port on which it first sends.
    """

    @property
    def base_kind(self) -> FaultKind:
        """The fault that a protocol produces for this rule."""
        return BASE_KINDS.get(self.kind, self.kind)

    @property
    def wait_s(self) -> float:
        """The time for which the fault holds back a request or its response."""
        return DELAY_S_MAX if self.kind == SILENCE else self.delay_s

    @property
    def hits_once(self) -> bool:
        return self.nth > 0 and self.kind != OUTAGE

    @staticmethod
    def parse(text: str) -> "Rule":
        """Parses a rule. Its resource may contain spaces. Raises ValueError."""
        if len(text) > PATTERN_CHARACTERS_MAX:
            raise ValueError(f"a rule has at most {PATTERN_CHARACTERS_MAX} characters")
        if text.encode(errors="replace").decode() != text:
            raise ValueError("a rule must be valid Unicode; write other bytes of a name as in `\\xff`")
        words = text.strip().rsplit(None, 1)
        if len(words) < 2 or ":" not in words[0]:
            raise ValueError(f"expected {SYNTAX}, as in 's3:PutObject#1 drop-response'")
        target, fault = words
        nth = 0
        sender = ""
        if match := _NTH.search(target):
            target = target[: match.start()]
            nth = int(match[1])
            sender = match[2] or ""
            if not 1 <= nth <= NTH_MAX:
                raise ValueError(f"#NTH counts from 1, up to {NTH_MAX:,}")
        pattern = RequestPattern.parse(target)
        kind, code, delay_s = _parse_fault(fault)
        return Rule(" ".join(words), pattern, nth, kind, code, delay_s, sender)

    def for_port(self, port: int) -> str:
        """Returns the text of a rule that has a sender, with a client's port in the sender's place."""
        target, _, fault = self.text.rpartition(f"@{self.sender} ")
        return f"{target}@{port} {fault}"


def _parse_fault(text: str) -> tuple[FaultKind, str, float]:
    """Returns the kind, the error's name and the delay. Raises ValueError."""
    name, equals, value = text.partition("=")
    kind = next((candidate for candidate in KINDS if candidate == name.lower()), None)
    if kind is None:
        nearest = get_close_matches(name.lower(), KINDS, n=1)
        advice = f"did you mean {nearest[0]}?" if nearest else f"the faults are: {', '.join(KINDS)}"
        raise ValueError(f"there is no fault {name!r}; {advice}")
    if kind in DELAY_KINDS:
        try:
            delay_s = parse_duration(value) / 1e9
        except ValueError:
            raise ValueError(f"{kind} needs a duration with a unit, as in {kind}=2s or {kind}=500ms") from None
        if not 0 < delay_s <= DELAY_S_MAX:
            raise ValueError(f"a delay must be above 0 and at most {DELAY_S_MAX:g}s")
        return kind, "", delay_s
    if equals and kind not in ERROR_KINDS:
        raise ValueError(f"{kind} takes no value")
    if equals and not _CODE.fullmatch(value):
        raise ValueError(f"{value!r} is not the name of an error")
    return kind, value, 0.0


def unescape_resource(pattern: str) -> str:
    """Returns a pattern for display, without the brackets of `escape_resource`."""
    return re.sub(rf"\[({_GLOB_CHARACTER.pattern})\]", r"\1", pattern)


def escape_resource(name: str) -> str:
    """Returns the pattern that matches only this name, also at the end of a rule's target."""
    return _GLOB_CHARACTER.sub(r"[\g<0>]", name)
