"""Benchmarks a queue with a million waiting messages: `python -m bench.queues`.

Uses one replica's state, without consensus or message bodies, in a new process for each kind of message. Reports CPU
time and RSS growth.
"""

import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from services.broker.queues.queue import Queue
from services.broker.queues.records import QueueRecord, QueueSettings, SendOptions

MESSAGES = 1_000_000
BATCH = 100
LEASED = 20_000
LATER_MS = 10**8
KINDS: dict[str, Callable[[int], Sequence[SendOptions]]] = {
    "plain": lambda _: [],
    "ten priorities": lambda _: [SendOptions(priority=number % 10) for number in range(BATCH)],
    "1000 groups": lambda first: [SendOptions(group=str(first // BATCH % 1000))] * BATCH,
    "delayed": lambda first: [SendOptions(delay_ms=10**6 + first)] * BATCH,
}


def resident_bytes() -> int:
    """Returns the RSS of this process in bytes."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096


def measure(kind: str) -> str:
    """Benchmarks one kind of message and returns its table row."""
    before = resident_bytes()
    start_s = time.process_time()
    queue = Queue(QueueRecord(b"q" * 16, QueueSettings(), 0))
    for first in range(0, MESSAGES, BATCH):
        queue.send(first, BATCH, KINDS[kind](first), first // 10)
    sent_s = time.process_time() - start_s
    rss_growth = resident_bytes() - before
    start_s = time.process_time()
    saved = msgspec.msgpack.encode(queue.record)
    saved_s = time.process_time() - start_s
    start_s = time.process_time()
    queue = Queue(msgspec.msgpack.decode(saved, type=QueueRecord))
    loaded_s = time.process_time() - start_s
    start_s = time.process_time()
    while (deadline := queue.next_deadline()) is not None and deadline <= LATER_MS:
        queue.tick(LATER_MS, 1000)
    tick_s = time.process_time() - start_s
    start_s = time.process_time()
    acknowledged = 0
    while acknowledged < LEASED:
        for each in queue.lease_messages(10, 0, LATER_MS):
            acknowledged += queue.acknowledge(each.number, each.lease, LATER_MS)
    acknowledge_s = time.process_time() - start_s
    us_per_message = 1e6 / MESSAGES
    return (
        f"{kind:18} {sent_s * us_per_message:9.1f} {tick_s * us_per_message:9.1f}"
        f" {acknowledge_s / LEASED * 1e6:9.1f} {rss_growth / MESSAGES:9.0f}"
        f" {len(saved) / 1e6:9.1f} {saved_s * 1000:9.0f} {loaded_s * 1000:9.0f}"
    )


if __name__ == "__main__":
    if len(sys.argv) > 1:
        print(measure(sys.argv[1]))
    else:
        print(f"{'messages':18}   send us   tick us    ack us     RSS B   file MB   save ms   load ms", flush=True)
        for name in KINDS:
            subprocess.run([sys.executable, "-m", "bench.queues", name], check=True)
