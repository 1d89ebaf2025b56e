"""Simulator exceptions. The first four report findings; the others signal misuse or implement host crashes."""


class SimulationFailed(Exception):
    """A run failed. The cause gives the reason, and the message gives the seed that reproduces it."""

    def __init__(self, seed: int, trace_hash: str, virtual_s: float, story: str) -> None:
        super().__init__(f"seed {seed} failed after {virtual_s:.6f} virtual seconds (trace {trace_hash}): {story}")
        self.seed = seed
        self.trace_hash = trace_hash
        self.virtual_s = virtual_s


class Deadlock(Exception):
    """No callback is ready and no timer is set, so the run cannot progress. The message lists the waiting tasks."""


class LimitReached(Exception):
    """The run exceeded its step or virtual-time limit, or took too many steps without advancing time."""


class DeterminismLeak(Exception):
    """Simulated code bypassed the `runtime` interfaces to use real time, entropy, a thread or a socket."""


class NotSimulated(NotImplementedError):
    """The simulator does not support this event-loop operation, such as files, real sockets, processes or signals."""

    def __init__(self, what: str) -> None:
        super().__init__(f"{what} is not simulated: use the interfaces of runtime, or asyncio's transports and streams")


class HostCrashed(BaseException):
    """Raised inside a host that crashes itself, to stop its code immediately.

    It is a BaseException so that the crashed program's handlers do not catch it. Code in `finally` blocks still runs,
    but cannot reach the disk or network.
    """


class HostDown(Exception):
    """Raised to outside callers that await a task of a terminated host."""
