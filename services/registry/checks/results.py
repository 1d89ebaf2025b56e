"""Pure functions that compute a check's state from a result. The registrar also uses them for heartbeats.

Flap damping follows BGP (RFC 2439, section 4). Each transition to critical adds 1 to a penalty that decays
exponentially. A check that recovers while its penalty is at least `suppress` is held critical until the penalty falls
to `reuse`. The penalty is capped, so a hold ends at most `hold_ms_max` after the last transition.

The penalty is stored with the state, so every process computes the same result, and a hold survives a change of owner.
"""

from dataclasses import dataclass
from math import ceil, log2
from typing import NamedTuple

from msgspec.structs import replace

from services.registry.domain import NO_RESULT, CheckDefinition, CheckKind, CheckState, Health
from services.registry.limits import OUTPUT_BYTES_MAX

_KEPT_CONTROLS = "\n\r\t"
UNDAMPED_KINDS = frozenset({CheckKind.TTL, CheckKind.NODE, CheckKind.MAINTENANCE})
"""The check kinds without flap damping. Reports from clients and operators apply unchanged, and membership has its own
protection against flapping.
"""
DEREGISTER_AFTER_S_MIN = 60.0
"""The minimum seconds in the critical state before deregistration, as in Consul, to outlast GC pauses."""


class CheckResult(NamedTuple):
    """The result of a health check, which comes from a probe, a TTL lease or cluster membership."""

    health: Health
    output: str
    """Human-readable output. It is truncated before it is stored."""
    by_itself: bool = False
    """Whether the failure is confirmed by the target: a node that leaves, an error response, or an expired TTL.
    Self-preservation never suppresses these. A timeout, by contrast, may be the observer's fault.
    """


@dataclass(frozen=True, slots=True)
class FlapDamping:
    """The parameters of flap damping. Each transition of a check to critical adds 1 to its decaying penalty."""

    half_life_ms: int = 60_000
    suppress: float = 4.0
    """The penalty at which a flapping check is held critical. A crash loop reaches it (five quick transitions, or one
    every 15 s); a deployment does not.
    """
    reuse: float = 1.0
    hold_ms_max: int = 300_000
    """The longest time for which a flapping check is kept critical after its last failure."""

    def __post_init__(self) -> None:
        if self.half_life_ms <= 0 or not 0 < self.reuse < self.suppress:
            raise ValueError("damping needs half_life_ms > 0 and 0 < reuse < suppress")
        if self.penalty_max <= self.suppress:
            raise ValueError("damping: within hold_ms_max a penalty must be able to fall from suppress to reuse")

    @property
    def penalty_max(self) -> float:
        """The cap on the flap penalty: the value that decays to the `reuse` threshold in `hold_ms_max`."""
        return float(self.reuse * 2.0 ** (self.hold_ms_max / self.half_life_ms))

    def decayed_penalty(self, state: CheckState, now_ms: int) -> float:
        """Returns the decayed penalty at `now_ms`. A clock that was set back does not increase it."""
        elapsed_ms = max(0, now_ms - state.changed_at_ms)
        return float(state.penalty * 2.0 ** (-elapsed_ms / self.half_life_ms))

    def held_until_ms(self, state: CheckState) -> int:
        """Returns the time until which a flapping check is kept critical, unless it fails again."""
        if state.penalty <= self.reuse:
            return state.changed_at_ms
        # Add a millisecond, so that rounding never leaves the penalty just above `reuse`.
        return state.changed_at_ms + ceil(self.half_life_ms * log2(state.penalty / self.reuse)) + 1


DEFAULT_DAMPING = FlapDamping()


def next_check_state(
    definition: CheckDefinition,
    state: CheckState,
    health: Health,
    output: str,
    now_ms: int,
    damping: FlapDamping = DEFAULT_DAMPING,
) -> CheckState:
    """Returns the state after a result that has met the thresholds of `ResultStreak`.

    Returns `state` itself if nothing needs to be written. The output is stored when the health changes, and for the
    first result of an initially critical check, which explains why it stays critical.
    """
    is_damped = definition.kind not in UNDAMPED_KINDS
    penalty = damping.decayed_penalty(state, now_ms) if is_damped else 0.0
    if health is Health.CRITICAL:
        if state.health is Health.CRITICAL and not state.held:
            has_no_output = state.output in ("", NO_RESULT)
            if output and has_no_output:
                return replace(state, output=truncate_output(output))
            return state
        penalty = min(penalty + 1.0, damping.penalty_max) if is_damped else 0.0
        return CheckState(health, truncate_output(output), now_ms, critical_since_ms=now_ms, penalty=penalty)
    # The result is passing or warning. A hold continues, nothing changes, a hold begins, or the result applies.
    if state.held and is_damped:
        if penalty > damping.reuse:
            return state
    elif health is state.health:
        return state
    elif state.health is Health.CRITICAL and penalty >= damping.suppress and is_damped:
        return CheckState(
            health=Health.CRITICAL,
            output=truncate_output(f"held critical because it is flapping; last result {health.value}: {output}"),
            changed_at_ms=now_ms,
            critical_since_ms=state.critical_since_ms or now_ms,
            penalty=penalty,
            held=True,
        )
    return CheckState(health=health, output=truncate_output(output), changed_at_ms=now_ms, penalty=penalty)


def truncate_output(output: str) -> str:
    """Truncates an output to OUTPUT_BYTES_MAX of UTF-8, and replaces control characters, which a terminal would
    interpret. Newlines and tabs are kept.
    """
    raw = output[:OUTPUT_BYTES_MAX].encode("utf-8", "replace")
    output = raw[:OUTPUT_BYTES_MAX].decode("utf-8", "ignore")
    if output.isprintable():
        return output
    return "".join(letter if letter.isprintable() or letter in _KEPT_CONTROLS else "?" for letter in output)


@dataclass(slots=True)
class ResultStreak:
    """Counts consecutive successes or failures of one probed check. A warning counts as a success."""

    _failing: bool = False
    _count: int = 0

    def add(self, definition: CheckDefinition, health: Health) -> bool:
        """Adds a result. Returns whether the consecutive results have met the check's threshold."""
        failing = health is Health.CRITICAL
        if failing is not self._failing:
            self._failing = failing
            self._count = 0
        self._count += 1
        needed = definition.failures_before_critical if failing else definition.successes_before_passing
        return self._count >= needed


def deregister_delay_s(definition: CheckDefinition, state: CheckState) -> float | None:
    """Returns the seconds until the check's instance is deregistered if nothing changes, or None for never.

    The caller calls this once, when it first sees the check critical, and then uses a monotonic clock. A wall clock
    jump therefore deregisters nothing, and a new owner restarts the timer, as in Consul. A flapping check that is held
    critical is alive and is not deregistered.
    """
    if not definition.instance_id and definition.kind is not CheckKind.NODE:
        return None  # Of the node-level checks, only membership deregisters a node.
    if definition.deregister_critical_after_ms <= 0 or state.health is not Health.CRITICAL or state.held:
        return None
    return max(definition.deregister_critical_after_ms / 1000, DEREGISTER_AFTER_S_MIN)
