"""The saga pattern: steps across several services that eventually all complete or are all undone.

An order is a record in kv, plus a message in a queue until it finishes. The worker that has the message runs the steps
in order and records each. If it crashes, the next worker resumes at the first unrecorded step, so each step has an id
by which its service deduplicates it.
"""

from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple

import msgspec

from orrery_client import Orrery, Transaction

PAUSE_S = 1.0


class Order(msgspec.Struct, frozen=True):
    """An order and its progress."""

    id: str
    data: dict[str, str | int | float]
    done: list[str] = []
    """The steps that are complete and have not been undone."""
    state: Literal["going on", "taken back", "done", "cancelled"] = "going on"
    reason: str = ""
    undone: list[str] = []
    """The steps that have been compensated, in the order of their compensation."""

    @property
    def is_finished(self) -> bool:
        """Whether nothing is left to do."""
        return self.state in ("done", "cancelled")


_decode_order = msgspec.json.Decoder(Order).decode


class StepFailed(Exception):
    """A step failed permanently."""


class Step(NamedTuple):
    """A step and its compensation. Both are idempotent, and raise StepFailed, or another exception if retryable."""

    name: str
    do: Callable[[Order], None]
    undo: Callable[[Order], None]


class Sagas:
    """Orders of one kind."""

    def __init__(self, orrery: Orrery, name: str, steps: Sequence[Step]) -> None:
        self._kv = orrery.kv
        self._name = name
        self._steps = {step.name: step for step in steps}
        self._queue = orrery.queue(name)
        self._queue.create(lease_s=20, deliveries_max=1000)

    def start_order(self, id_: str, data: dict[str, str | int | float]) -> Order:
        """Accepts an order. Once this returns, the order will finish even if workers crash."""
        first = msgspec.json.encode(Order(id_, data))
        order = _decode_order(self._kv.once(f"{self._name}/{id_}/asked", lambda _: first))
        if (known := self.get_order(id_)) is None or not known.is_finished:
            self._queue.send(first, group=id_, once=True)
        return known or order

    def get_order(self, id_: str) -> Order | None:
        """Returns the current state of an order, or None before its first step."""
        record = self._kv.get(f"{self._name}/{id_}")
        return _decode_order(record.value) if record else None

    def process_orders(self) -> None:
        """Processes orders indefinitely."""
        with self._queue.receive(batch=1, lease_s=20) as messages:
            for message in messages:
                asked = _decode_order(message.body)
                try:
                    order = self.get_order(asked.id) or asked
                    while not order.is_finished:
                        order = self._run_next_step(order)
                except Exception as error:  # noqa: BLE001 - the order is retried after any error
                    print(f"order {asked.id} will be retried: {error!r}", flush=True)
                    message.release(PAUSE_S)

    def _run_next_step(self, order: Order) -> Order:
        """Runs the next step, or undoes the last one."""
        if order.state == "going on":
            step = next((step for name, step in self._steps.items() if name not in order.done), None)
            if step is None:
                return self._save_progress(order, state="done")
            try:
                step.do(order)
            except StepFailed as error:
                return self._save_progress(order, state="taken back", reason=f"{step.name}: {error}")
            return self._save_progress(order, done=[*order.done, step.name])
        if not order.done:
            return self._save_progress(order, state="cancelled")
        self._steps[order.done[-1]].undo(order)
        return self._save_progress(order, done=order.done[:-1], undone=[*order.undone, order.done[-1]])

    def _save_progress(self, order: Order, **changes: object) -> Order:
        changed = msgspec.structs.replace(order, **changes)

        def write(transaction: Transaction) -> None:
            record = transaction.get(f"{self._name}/{order.id}")
            # A worker whose lease has expired must not overwrite its successor's progress.
            if record is not None and _decode_order(record.value) != order:
                raise TimeoutError("another worker has taken over the order")
            transaction.put(f"{self._name}/{order.id}", msgspec.json.encode(changed))

        self._kv.change(write)
        return changed
