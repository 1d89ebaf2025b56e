"""The statistics of `bench.release`: the change between paired measurements, its noise, and the verdict."""

import math
from collections.abc import Iterable, Sequence
from enum import StrEnum
from statistics import fmean, stdev
from typing import NamedTuple

LOSS_MAX = 0.03
_T_QUANTILES = {1: 12.706, 2: 4.303, 3: 3.182, 4: 2.776, 5: 2.571, 6: 2.447}


class Change(NamedTuple):
    """A relative change and its 95% confidence interval. A loss of 2% is -0.02."""

    estimate: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.estimate:+.1%} ({self.low:+.1%} to {self.high:+.1%})"


class Verdict(StrEnum):
    WITHIN_LIMIT = f"within {LOSS_MAX:.0%}"
    WITHIN_NOISE = "within the noise"
    SLOWER = "slower"


def t_quantile(degrees: int) -> float:
    """Returns the 97.5% quantile of Student's t distribution with `degrees` degrees of freedom, to within 0.01."""
    return _T_QUANTILES.get(degrees, 1.96 + 2.4 / degrees + 3 / degrees**2)


def paired_change(rounds: Iterable[Sequence[tuple[float, float]]]) -> Change:
    """Returns the geometric mean change of (baseline, current) pairs, given at least two rounds of them.

    Identical processes differ in speed, so the pairs of one round are not independent, and an interval over all pairs
    would be too narrow. Each round therefore counts as one observation.
    """
    log_ratios = [fmean(math.log(current / baseline) for baseline, current in pairs) for pairs in rounds]
    mean = fmean(log_ratios)
    margin = t_quantile(len(log_ratios) - 1) * stdev(log_ratios) / math.sqrt(len(log_ratios))
    return Change(math.expm1(mean), math.expm1(mean - margin), math.expm1(mean + margin))


def verdict(throughput: Change) -> Verdict:
    """Classifies a change in throughput. Any gain is within the limit."""
    if throughput.estimate > -LOSS_MAX:
        return Verdict.WITHIN_LIMIT
    return Verdict.WITHIN_NOISE if throughput.high >= 0 else Verdict.SLOWER
