"""A planned rerun."""

from dataclasses import dataclass
from enum import IntEnum, auto
from typing import Literal, TypeAlias

Method: TypeAlias = Literal["fault", "crash", "error", "race", "expiry", "kill"]
"""How a rerun is performed and judged.

- `fault`: a request gets a fault, and the test's own result decides.
- `crash` and `error`: one call into the application is interrupted and repeated, and the data decides.
- `race`: a second, equal call runs while the first is held, and the data and the results decide.
- `expiry`: a key expires between a call's read and its write, and the data decides.
- `kill`: the process that sent a request is killed, the recovery runs, and the data or the check decides.
"""


class Stage(IntEnum):
    """A trial's place in the order. The earlier stages find more bugs per second."""

    RETRIED_WRITE = auto()
    """The response to a write is lost, so the client may repeat an applied write."""
    KNOWN_HAZARD = auto()
    """A response is partial, stale or duplicated, a second write is lost, or a lock expires during a read."""
    INTERRUPTION = auto()
    """The stage of all methods except `fault`."""
    OTHER_FAULT = auto()
    UNLIMITED_WAIT = auto()
    """The fault never ends. Each combination is tried in only one test, because it can take as long as a hang."""
    DELAY = auto()


@dataclass(frozen=True, slots=True)
class Trial:
    """A planned rerun."""

    test: str
    rule: str
    """The name of the rerun in reports and accepted findings. It is unique within the test."""
    combination: tuple[str, str, str, str]
    """The protocol, operation, resource and fault, in a form that is equal across tests."""
    is_write: bool
    delay_s: float
    method: Method = "fault"
    stage: Stage = Stage.INTERRUPTION
    skipped_s: float = 0.0
    """The part of the delay that an advance of the cluster's clock can replace. It is less than `delay_s`."""
