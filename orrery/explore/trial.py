"""A planned rerun."""

from dataclasses import dataclass
from typing import Literal, TypeAlias

Method: TypeAlias = Literal["fault", "crash", "error", "race", "kill"]
"""How a rerun is performed and judged.

- `fault`: a request gets a fault, and the test's own result decides.
- `crash` and `error`: one call into the application is interrupted and repeated, and the data decides.
- `race`: a second, equal call runs while the first is held, and the data and the results decide.
- `kill`: the process that sent a request is killed, the recovery runs, and the data or the check decides.
"""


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
