"""Producers, transactions and consumers on one topic, which record a history for the `log` checker."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from functools import partial
from itertools import count

from lab.checkers.history import HistoryRecorder, Json
from lab.sim.scenario_config import GuaranteeViolation
from runtime import Runtime
from services.broker.simulation.client import RETRY_DELAY_S, SimClient, fetch, read_all
from services.broker.simulation.producer import Producer
from services.broker.simulation.traffic import PARTITIONS, TOPIC, TopicWorkload
from services.broker.wire.client import BrokerResponseError, NoResponseError
from services.broker.wire.messages.cluster import ElectLeadersRequest
from services.broker.wire.records import KafkaRecord

SOURCE = 3
TARGETS = (0, 1)
"""The partition that transactions read from, and the partitions that they write to."""
PAUSE_S_MAX = 4.0
"""Maximum seconds for which a worker pauses: long enough for another worker to fence it."""
PAUSE_PROBABILITY = 0.1
CRASH_PROBABILITY = 0.2
COMMIT_PROBABILITY = 0.8


class BrokerWorkload(TopicWorkload):
    """A workload whose messages are unique integers."""

    def __init__(self, brokers: list[str], segment_bytes: int, recorder: HistoryRecorder, topic: str = TOPIC) -> None:
        super().__init__(brokers, {"segment.bytes": str(segment_bytes)}, topic)
        self._recorder = recorder
        self._messages = count(1)

    def clients(self) -> dict[str, Callable[[Runtime], Coroutine[None, None, None]]]:
        producers = {name: partial(self.produce, name) for name in ("producer-1", "producer-2", "producer-3")}
        workers = {name: partial(self.consume_transform_produce, name) for name in ("worker-1", "worker-2")}
        consumers = {f"consumer-{number + 1}": partial(self.consume, number) for number in TARGETS}
        return {**producers, **workers, **consumers}

    async def produce(self, who: str, runtime: Runtime) -> None:
        with closing(self._new_client(runtime)) as client:
            while not self.stopping:
                try:
                    await self._produce(who, Producer(client, runtime), runtime)
                except NoResponseError:
                    # The outcome of the last batch is unknown, so start over with a new producer ID.
                    await asyncio.sleep(RETRY_DELAY_S)

    async def _produce(self, who: str, producer: Producer, runtime: Runtime) -> None:
        await producer.init()
        while not self.stopping:
            partition = runtime.random.integer(0, PARTITIONS)
            message = next(self._messages)
            invocation = self._recorder.invoke(who, "send", partition, message)
            try:
                offset = await producer.send(partition, message)
            except NoResponseError as error:
                self._recorder.info(invocation, error=str(error))
                raise
            except BrokerResponseError as error:
                # It is not fenced and awaits each response, so the broker has lost an acknowledged write.
                raise GuaranteeViolation(f"the next batch of {who} was rejected: {error}") from error
            self._recorder.ok(invocation, [offset, message])
            self._acknowledged.set()
            await asyncio.sleep(runtime.random.random() * 0.1)

    async def consume_transform_produce(self, who: str, runtime: Runtime) -> None:
        """Runs an exactly-once consume-transform-produce loop until `stopping`. The workers share one transactional ID,
        so each start fences the other worker.
        """
        with closing(self._new_client(runtime)) as client:
            while not self.stopping:
                try:
                    producer = Producer(client, runtime, f"{self.topic}-transform")
                    await producer.init()
                    while not self.stopping:
                        await self._run_transaction(who, producer, client, runtime)
                except (BrokerResponseError, NoResponseError):
                    await asyncio.sleep(runtime.random.random() * PAUSE_S_MAX)

    async def _run_transaction(self, who: str, producer: Producer, client: SimClient, runtime: Runtime) -> None:
        """Runs one transaction. Raises BrokerResponseError and NoResponseError, after which a new epoch is needed."""
        start = await producer.committed_offset(SOURCE)
        records, end = await fetch(client, SOURCE, start)
        if not records:
            return
        messages = {target: next(self._messages) for target in TARGETS}
        sends: list[Json] = [["send", target, message] for target, message in messages.items()]
        invocation = self._recorder.invoke(who, "txn", value=sends)
        may_have_committed = False
        offsets: list[Json] = []
        try:
            await producer.begin_transaction(list(TARGETS))
            for target, message in messages.items():
                await _maybe_pause(runtime)
                offset = await producer.send(target, message, b"%d-%d" % (start, end))
                offsets.append(["send", target, [offset, message]])
            await producer.commit_offset(SOURCE, end)
            await _maybe_pause(runtime)
            if runtime.random.random() < CRASH_PROBABILITY:
                raise NoResponseError("the client dies")
            is_committed = runtime.random.random() < COMMIT_PROBABILITY
            try:
                may_have_committed = is_committed
                await producer.end_transaction(committed=is_committed)
            except BrokerResponseError:
                may_have_committed = False
                raise
        except (BrokerResponseError, NoResponseError) as error:
            if may_have_committed:
                self._recorder.info(invocation, error=str(error))
            else:
                self._recorder.fail(invocation, error=str(error))
            raise
        if is_committed:
            self._recorder.ok(invocation, offsets)
        else:
            self._recorder.fail(invocation, error="aborted")

    async def consume(self, partition: int, runtime: Runtime) -> None:
        """Reads a partition from the beginning until `stopping`."""
        position = 0
        who = f"consumer-{partition + 1}"
        with closing(self._new_client(runtime)) as client:
            while not self.stopping:
                invocation = self._recorder.invoke(who, "poll", partition)
                try:
                    records, position = await fetch(client, partition, position)
                except NoResponseError as error:
                    self._recorder.fail(invocation, error=str(error))
                else:
                    self._recorder.ok(invocation, _as_json(records))
                await asyncio.sleep(runtime.random.random() * 0.2)

    async def read_and_verify_all(self, runtime: Runtime) -> None:
        """Requests a preferred leader election, then reads every partition completely. Raises InvariantViolation."""
        with closing(self._new_client(runtime)) as client:
            with suppress(NoResponseError):
                await client.call(ElectLeadersRequest())
            for partition in range(PARTITIONS):
                invocation = self._recorder.invoke("drain", "drain", partition)
                records = await read_all(client, partition)
                self._recorder.ok(invocation, _as_json(records))
                if partition in TARGETS:
                    _check_exactly_once(records)


async def _maybe_pause(runtime: Runtime) -> None:
    if runtime.random.random() < PAUSE_PROBABILITY:
        await asyncio.sleep(runtime.random.random() * PAUSE_S_MAX)


def _check_exactly_once(records: list[KafkaRecord]) -> None:
    """Checks that the source ranges in the record keys are contiguous, so each record was transformed once."""
    position = 0
    for record in records:
        if record.key is not None:
            start, end = map(int, record.key.split(b"-"))
            if start != position:
                raise GuaranteeViolation(f"after offset {position}, transactions continued from {start}")
            position = end


def _as_json(records: list[KafkaRecord]) -> Json:
    return [[record.offset, int(record.value or b"")] for record in records]
