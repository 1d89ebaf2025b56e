"""A process that works is called into, and one that rests is not."""

import signal
import time

from runtime.real.pulse import PULSE_S, pulse


def test_work_is_interrupted_and_rest_is_not() -> None:
    calls: list[float] = []
    with pulse(lambda: calls.append(time.process_time())):
        began_s = time.process_time()
        time.sleep(2 * PULSE_S)
        while len(calls) < 2:
            pass
    assert calls[1] - began_s > PULSE_S
    assert signal.getitimer(signal.ITIMER_PROF) == (0, 0)
