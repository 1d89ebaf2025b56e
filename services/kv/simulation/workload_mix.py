"""The workload mix of a run: operations, rates and key counts, chosen at random from the seed.

Each run uses only a subset of the features (swarm testing; Groce et al., ISSTA 2012), because a feature that is always
on can hide bugs that occur only without it.
"""

import random
from dataclasses import dataclass

OPERATIONS = ("put", "get", "delete", "cas", "update", "txn", "get-prefix", "delete-prefix")
"""The operations of a register client. `update` is a read followed by a conditional write, with retries."""
ALWAYS = ("put", "get")
CALLS_PER_S = (10.0, 20.0, 40.0)
"""The choices for the combined calls per second of all clients, assuming immediate responses."""


@dataclass(frozen=True, slots=True)
class WorkloadMix:
    """The operation weights and client counts of one kv simulation run."""

    weights: dict[str, float]
    pause_s: float
    """The mean pause in seconds between two calls of a client."""
    registers: int = 2
    """Number of register clients per host."""
    groups: int = 2
    """Number of key groups in use at a time. Transactions and prefix operations stay within one group."""
    group_keys: int = 2
    group_operations_max: int = 60
    """The operation count at which a key group is replaced, which keeps each checked sub-history small."""
    tells_versions: bool = True
    """Whether the history records the version of each key in an operation's result."""
    watchers: int = 1
    """The number of watch clients on each simulated host."""
    watch_life_s: float = 4.0
    """Mean time after which a watch is cancelled and resumed on another member."""
    lists: int = 1
    """The number of clients per host that run list-append transactions."""
    locks: int = 1
    """Number of lock clients per host."""
    leases: int = 1
    """The number of clients per host that run the lease workload."""
    compaction_s: float = 0.0
    """The mean time in seconds between compactions, or 0 to disable them."""
    timeout_s: float = 3.0
    """The clients' call timeout, which is shorter than the members' request timeout."""

    @staticmethod
    def choose_random(source: random.Random, clients: int) -> "WorkloadMix":
        pick = source.choice
        enabled_operations = [name for name in OPERATIONS if name in ALWAYS or source.random() < 0.5]
        weights = {name: source.choice((1.0, 3.0)) for name in enabled_operations}
        registers = pick((1, 2, 2))
        lists = pick((0, 1, 1))
        locks = pick((0, 1))
        leases = pick((0, 1))
        calls_per_s = pick(CALLS_PER_S)
        return WorkloadMix(
            weights=weights,
            pause_s=clients * (registers + lists + locks + leases) / calls_per_s,
            registers=registers,
            groups=pick((1, 2, 4)),
            group_keys=pick((1, 2, 3)),
            group_operations_max=pick((30, 60)),
            tells_versions=pick((True, False)),
            watchers=pick((0, 1, 1)),
            watch_life_s=pick((1.0, 4.0, 12.0)),
            lists=lists,
            locks=locks,
            leases=leases,
            compaction_s=pick((0.0, 0.0, 5.0)),
            timeout_s=pick((0.5, 1.0, 3.0)),
        )
