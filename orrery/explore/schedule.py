"""The order of the reruns, which decides what a limited budget is spent on."""

from collections import Counter, defaultdict
from collections.abc import Iterable

from orrery.explore.trial import Stage, Trial

TIME_SLICE_S = 10.0
"""The time spent on a test's reruns that postpones its other trials as much as one earlier try of their combination."""
EQUAL_FINDINGS_MAX = 3
"""The number of a test's findings on one line after which its other trials follow those of all other tests."""
_EARLIER_TRIES = {Stage.INTERRUPTION: 1, Stage.OTHER_FAULT: 1, Stage.UNLIMITED_WAIT: 3, Stage.DELAY: 4}
"""The number of tries that count against each trial of a later stage, so that it follows the earlier stages."""


class Schedule:
    """The trials that have not started. Untried combinations go first; among them the earlier stages, then writes,
    and then faults that are new for the operation. A test yields to the others as its reruns use up time, so that a
    slow one does not take the whole budget.
    """

    def __init__(self) -> None:
        self._pending: dict[tuple[bool, tuple[str, ...]], list[Trial]] = {}
        """The trials, by whether they are provisional and by their combination. No list is empty."""
        self._started = Counter[tuple[str, ...]]()
        self._spent_s = defaultdict[str, float](float)
        self._findings = Counter[tuple[str, str]]()
        self._postponed: set[str] = set()

    def __len__(self) -> int:
        return sum(map(len, self._pending.values()))

    def add(self, trials: Iterable[Trial], *, is_provisional: bool = False) -> None:
        """Adds trials. A provisional one cannot start before its test has run alone, so it follows an equal one."""
        for trial in trials:
            self._pending.setdefault((is_provisional, trial.combination), []).append(trial)

    def peek(self) -> Trial | None:
        """Returns the trial that should run next."""
        firsts = {key: min(trials, key=self._rank_test) for key, trials in self._pending.items()}
        key = min(firsts, key=lambda key: (*self._rank(firsts[key]), key[0]), default=None)
        return None if key is None else firsts[key]

    def add_time(self, test: str, spent_s: float) -> None:
        """Records the time that a trial has taken, with its confirmations."""
        self._spent_s[test] += spent_s

    def add_finding(self, test: str, location: str) -> None:
        """Records the line on which a finding has failed."""
        self._findings[test, location] += 1
        if location and self._findings[test, location] >= EQUAL_FINDINGS_MAX:
            self._postponed.add(test)

    def start(self, trial: Trial) -> None:
        """Removes a trial that is not provisional, and counts its combination as tried."""
        trials = self._pending[False, trial.combination]
        trials.remove(trial)
        if not trials:
            del self._pending[False, trial.combination]
        self._started.update((trial.combination, _without_resource(trial)))

    def remove_test(self, test: str) -> int:
        """Removes a test's trials, and returns their number."""
        before = len(self)
        kept = {key: [trial for trial in trials if trial.test != test] for key, trials in self._pending.items()}
        self._pending = {key: trials for key, trials in kept.items() if trials}
        return before - len(self)

    def _rank_test(self, trial: Trial) -> tuple[bool, int]:
        return trial.test in self._postponed, int(self._spent_s[trial.test] / TIME_SLICE_S)

    def _rank(self, trial: Trial) -> tuple[bool, int, Stage, bool, int]:
        is_postponed, slices = self._rank_test(trial)
        tries = self._started[trial.combination] + slices + _EARLIER_TRIES.get(trial.stage, 0)
        return is_postponed, tries, trial.stage, not trial.is_write, self._started[_without_resource(trial)]


def _without_resource(trial: Trial) -> tuple[str, ...]:
    protocol, operation, _, kind = trial.combination
    return protocol, operation, kind
