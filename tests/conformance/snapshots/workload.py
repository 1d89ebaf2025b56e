"""Runs seeded operations on the services.

Each module in `operations/` covers one API. Its public functions take the APIs, one of two names and a number:

    def put(apis, name, number):
        return apis.redis("SET", name, number)

- The result must be the same in every cluster that has the same data, so it contains no times or random IDs.
- The functions succeed if they are called in the order of their definition. In another order they may be rejected.
- A function whose name starts with `read` changes nothing. One whose name starts with `drop` deletes its resource.
- Everything that expires does so after LIFETIME_S, and the clock advances by an hour, so real time decides nothing.
"""

import importlib
import random
from collections.abc import Callable, Iterable, Sequence
from inspect import isfunction
from pathlib import Path
from typing import NamedTuple

import psycopg
from botocore.exceptions import ClientError
from confluent_kafka import KafkaException

from tests.conformance.clock.apis import Apis
from tests.conformance.snapshots.calls import Rejected

NAMES = ("alpha", "beta")


class Operation(NamedTuple):
    api: str
    function: Callable[[Apis, str, int], object]

    @property
    def is_read(self) -> bool:
        return self.function.__name__.startswith("read")

    @property
    def is_drop(self) -> bool:
        return self.function.__name__.startswith("drop")


class Step(NamedTuple):
    operation: Operation
    name: str
    number: int

    def __repr__(self) -> str:
        return f"{self.operation.api}.{self.operation.function.__name__}({self.name}, {self.number})"

    def call(self, apis: Apis, *, settles: bool = True) -> object:
        """Runs the operation. With `settles`, it then waits for the deliveries that the operation has caused."""
        result = self.operation.function(apis, self.name, self.number)
        if settles and self.operation.api in ("s3", "notifications") and not self.operation.is_read:
            apis.advance(0)
        return result


Results = list[tuple[Step, object]]


def _load_operations() -> list[Operation]:
    operations = []
    for path in sorted(Path(__file__).with_name("operations").glob("*.py")):
        module = importlib.import_module(f"tests.conformance.snapshots.operations.{path.stem}")
        for name, value in vars(module).items():
            if isfunction(value) and value.__module__ == module.__name__ and not name.startswith("_"):
                operations.append(Operation(path.stem, value))
    return operations


OPERATIONS = _load_operations()
WRITES = [operation for operation in OPERATIONS if not operation.is_read]
READS = [Step(operation, name, 0) for operation in OPERATIONS if operation.is_read for name in NAMES]


def populate(apis: Apis) -> Results:
    """Creates every kind of data in a new cluster. No operation may be rejected."""
    # The clock must not expire the data, and other services deliver to a queue.
    ordered = sorted(OPERATIONS, key=lambda operation: operation.api not in ("clock", "sqs"))
    steps = [Step(operation, "alpha", 1) for operation in ordered if not operation.is_drop]
    steps += [Step(operation, "beta", 1) for operation in ordered if operation.api != "clock"]
    return [(step, step.call(apis)) for step in steps]


def choose_steps(source: random.Random, operations: Iterable[Operation]) -> list[Step]:
    """Returns one step for each operation, in a random order and with random arguments."""
    steps = [Step(operation, source.choice(NAMES), source.randrange(2, 100)) for operation in operations]
    source.shuffle(steps)
    return steps


def run(apis: Apis, steps: Sequence[Step], *, settles: bool = True) -> Results:
    """Returns the result or the rejection of each step."""
    return [(step, _result_of(step, apis, settles)) for step in steps]


def _result_of(step: Step, apis: Apis, settles: bool) -> object:
    try:
        return step.call(apis, settles=settles)
    except ClientError as error:
        if error.response["ResponseMetadata"]["HTTPStatusCode"] >= 500:
            raise
        return error.response["Error"]["Code"]
    except (psycopg.ProgrammingError, psycopg.IntegrityError) as error:
        return error.sqlstate
    except KafkaException as error:
        return error.args[0].name()
    except Rejected as error:
        return str(error)
