"""The JSON documents of the fault API on the admin ports. See docs/faults.md."""

from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.pipeline.faults.rule import FaultKind

FAULTS_PATH = "/faults"
"""The rules of the whole cluster."""
NODE_PATH = "/node-faults"
"""The rules of one node. `ClusterFaults` is its only client."""
RULES_NOTICE = "Fault rules are active; `orrery fault list` shows them."
"""The notice in `/info` of a node that has rules."""
DURATION_S_MAX = 7 * 86_400.0


class NewRule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A rule with its options."""

    rule: str
    probability: Annotated[float, Meta(gt=0, le=1)] = 1.0
    seed: Annotated[int, Meta(ge=0, le=2**63 - 1)] | None = None
    """With a seed, the same matching requests get the fault in each run, whichever nodes receive them."""
    duration_s: Annotated[float, Meta(gt=0, le=DURATION_S_MAX)] | None = None


class NodeRule(msgspec.Struct, frozen=True):
    """A rule as a node receives it."""

    new: NewRule
    counter: str
    """The admin address of the node that numbers the matching requests, or empty if this node decides itself."""


class RuleStatus(msgspec.Struct, kw_only=True):
    """A rule that is in effect."""

    id: str
    rule: str
    probability: float
    seed: int | None
    remaining_s: float | None
    added: float
    """The Unix time at which the rule was added."""
    matches: int
    """The number of requests that matched the rule's pattern, and could get its fault."""
    hits: int
    """The number of requests that got the fault."""
    uncounted: int
    """The number of matching requests that got no fault because the node that numbers them did not respond."""
    nodes: list[str]
    """The nodes that have the rule."""
    similar: list[str] = []
    """The first requests that resembled the pattern without matching it, such as `redis:INCRBY:visits`."""


class Coverage(msgspec.Struct):
    """The part of a node's operations that a rule selects."""

    operations: dict[str, list[str]]
    """The names of the operations that can get faults, by protocol. A protocol that does not match has none."""
    kinds: list[FaultKind]
    """The faults of the matching operations, without the derived ones."""
    codes: list[str]
    """The names of the matching operations' errors for the rule's fault."""
    is_forwarded: bool = False
    """Whether the node forwards requests of a matching protocol to other nodes."""
    resource_error: str = ""
    """The reason that the rule's resource fits none of the operations that have its fault, or empty."""
    derived_kinds: list[FaultKind] = []
    """The derived faults of the matching operations."""


class OperationFaults(msgspec.Struct):
    """The faults that an operation can get."""

    protocol: str
    operation: str
    faults: dict[FaultKind, list[str]]
    """The names of each fault's errors, with the default first. Only `error` and `error-after` have any."""


class NodeOperationFaults(OperationFaults):
    """The faults of an operation as a node reports them, with the derived ones apart from `faults`."""

    derived_kinds: list[FaultKind] = []


class Claim(msgspec.Struct, frozen=True):
    """The counter's decision about one matching request."""

    is_hit: bool
    is_exhausted: bool
    """Whether no later request can get the fault."""
