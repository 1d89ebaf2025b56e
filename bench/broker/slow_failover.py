"""Checks a group's failover on slow brokers: `python -m bench.broker.slow_failover`.

A group of librdkafka consumers with the consumer protocol (KIP-848) becomes stable. Each broker is then limited to a
share of a core, and the group's coordinator is killed. One more consumer joins at that moment, so the new coordinator
must complete a rebalance. The exit status is 1 if that takes more than a minute, or if a member is expelled.
"""

import argparse
import os
import signal
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.broker.__main__ import OrreryBrokers

NAME = "failover"
THROTTLE_PERIOD_S = 0.1
RECOVERY_S_MAX = 60
WARM_UP_S = 10
WAIT_S_MAX = 120


class Group:
    """Consumers of one topic, which one thread polls."""

    def __init__(self, bootstrap: str, partitions: int) -> None:
        self.losses = 0
        """The number of times that a consumer was told that it is no longer a member."""
        self._partitions = partitions
        self._settings = {"bootstrap.servers": bootstrap, "log_level": 0}
        self._consumers: list[Consumer] = []
        admin = AdminClient(self._settings)
        admin.create_topics([NewTopic(NAME, partitions)])[NAME].result()

    def add_consumer(self) -> None:
        consumer = Consumer(self._settings | {"group.id": NAME, "group.protocol": "consumer"})
        consumer.subscribe([NAME], on_lost=self._count_loss)
        self._consumers.append(consumer)

    def _count_loss(self, _consumer: Consumer, _partitions: list[TopicPartition]) -> None:
        self.losses += 1

    def coordinator_id(self) -> int:
        admin = AdminClient(self._settings)
        return int(admin.describe_consumer_groups([NAME])[NAME].result().coordinator.id)

    def is_stable(self) -> bool:
        """Returns whether each partition has one consumer, and their shares differ by at most one."""
        assignments = [consumer.assignment() for consumer in self._consumers]
        owners = Counter(each.partition for assignment in assignments for each in assignment)
        sizes = [len(assignment) for assignment in assignments]
        return max(sizes) - min(sizes) <= 1 and len(owners) == owners.total() == self._partitions

    def poll_until(self, condition: Callable[[], bool]) -> None:
        """Polls the consumers until the condition holds. Exits after WAIT_S_MAX."""
        deadline_s = time.monotonic() + WAIT_S_MAX
        while not condition():
            if time.monotonic() > deadline_s:
                sys.exit(f"The group is not stable after {WAIT_S_MAX} s, and {self.losses} members were expelled.")
            for consumer in self._consumers:
                consumer.poll(0)
            time.sleep(0.2)

    def poll_for(self, seconds: float) -> None:
        end_s = time.monotonic() + seconds
        self.poll_until(lambda: time.monotonic() >= end_s)

    def close(self) -> None:
        with ThreadPoolExecutor(len(self._consumers) or 1) as pool:
            for consumer in self._consumers:
                pool.submit(consumer.close)


@contextmanager
def cpu_share(pids: Sequence[int], share: float) -> Iterator[None]:
    """Lets the processes run for only `share` of each THROTTLE_PERIOD_S."""
    done = threading.Event()

    def send(number: signal.Signals) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def throttle() -> None:
        while not done.is_set():
            send(signal.SIGSTOP)
            time.sleep(THROTTLE_PERIOD_S * (1 - share))
            send(signal.SIGCONT)
            time.sleep(THROTTLE_PERIOD_S * share)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def measure(brokers: OrreryBrokers, group: Group, share: float) -> float:
    """Returns the seconds from the coordinator's death until the group is stable with one more consumer."""
    group.poll_until(group.is_stable)
    coordinator_id = group.coordinator_id()
    with cpu_share(brokers.pids, share):
        group.poll_for(WARM_UP_S)
        os.kill(brokers.pids[coordinator_id - 1], signal.SIGKILL)
        killed_s = time.monotonic()
        group.add_consumer()
        group.poll_until(group.is_stable)
        recovery_s = time.monotonic() - killed_s
        print(f"The group is stable {recovery_s:.1f} s after its coordinator's death.", flush=True)
        group.poll_for(RECOVERY_S_MAX)  # A session that is not renewed expires in this time.
    return recovery_s


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.broker.slow_failover", description=__doc__.splitlines()[0])
    parser.add_argument("--consumers", type=int, default=100, help="the group's size (default: %(default)s)")
    parser.add_argument("--partitions", type=int, default=1000, help="the topic's size (default: %(default)s)")
    parser.add_argument("--share", type=float, default=0.1, help="of a core, per broker (default: %(default)s)")
    options = parser.parse_args()
    with ExitStack() as stack:
        temporary = tempfile.TemporaryDirectory(prefix="orrery-bench-", dir=os.environ.get("BENCH_DIR"))
        folder = Path(stack.enter_context(temporary))
        brokers = stack.enter_context(closing(OrreryBrokers(folder / "orrery")))
        group = stack.enter_context(closing(Group(brokers.bootstrap, options.partitions)))
        for _ in range(options.consumers):
            group.add_consumer()
        recovery_s = measure(brokers, group, options.share)
        print(f"{group.losses} members were expelled.", flush=True)
        has_failed = group.losses > 0 or recovery_s > RECOVERY_S_MAX
    sys.exit(int(has_failed))


if __name__ == "__main__":
    main()
