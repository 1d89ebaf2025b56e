"""Reference objects that are correct by construction, and a generator of concurrent histories on them.

A checker must accept all of these histories. Each operation takes effect atomically between its invocation and its
completion. Some responses are lost, before or after the effect, and some operations fail with no effect. Used to test
checkers and history recorders.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Protocol, TypeAlias

from lab.checkers.history import History, HistoryRecorder, Invocation, Json, Key, pair_events, parse_events

OperationRequest: TypeAlias = tuple[str, Key, Json]
"""The `f`, key and value of an invocation."""


class CorrectObject(Protocol):
    """An object with the operations of one model."""

    def next_operation(self, process: int, random: Random) -> OperationRequest:
        """Returns a client's next operation."""
        ...

    def apply(self, f: str, key: Key, value: Json) -> Json:
        """Applies an operation atomically, and returns its result."""
        ...


@dataclass(slots=True)
class Register:
    """Registers with unique values, so that each value identifies its write."""

    keys: int = 2
    with_cas: bool = True
    values: dict[Key, Json] = field(default_factory=dict)
    issued: int = 0

    def next_operation(self, process: int, random: Random) -> OperationRequest:
        """Returns a random read, write or cas."""
        key = f"k{random.randrange(self.keys)}"
        kind = random.choice(("read", "write", "cas") if self.with_cas else ("read", "write"))
        if kind == "read":
            return "read", key, None
        self.issued += 1
        # A cas expects the current value, so it usually succeeds unless another write intervenes.
        return (kind, key, self.issued) if kind == "write" else (kind, key, [self.values.get(key), self.issued])

    def apply(self, f: str, key: Key, value: Json) -> Json:
        """Applies a register operation. A cas that finds a different value returns False."""
        if f == "read":
            return self.values.get(key)
        if f == "write":
            self.values[key] = value
            return value
        assert isinstance(value, list)
        if self.values.get(key) != value[0]:
            return False
        self.values[key] = value[1]
        return value


@dataclass(slots=True)
class VersionedStore:
    """A key-value store with versions, revisions, transactions and watches."""

    keys: int = 3
    with_txn: bool = True
    with_watch: bool = False
    revision: int = 1
    issued: int = 0
    cells: dict[Key, dict[str, Json]] = field(default_factory=dict)
    events: list[dict[str, Json]] = field(default_factory=list)

    def next_operation(self, process: int, random: Random) -> OperationRequest:
        """Returns a random operation of any enabled kind."""
        key = f"k{random.randrange(self.keys)}"
        kinds = ["put", "get", "get", "delete", "cas"] + ["txn"] * self.with_txn + ["watch"] * self.with_watch
        kind = random.choice(kinds)
        if kind in ("get", "delete"):
            return kind, key, None
        if kind == "watch":
            request: dict[str, Json] = {"from": random.randrange(1, self.revision + 1)}
            if random.random() < 0.5:
                request |= random.choice(({"key": key}, {"prefix": "k"}))
            return kind, None, request
        self.issued += 1
        if kind == "put":
            return kind, key, self.issued
        present = self.cells.get(key, {})
        if kind == "cas":
            return kind, key, [present.get("value"), self.issued]
        other = f"k{random.randrange(self.keys)}"
        guard: list[Json] = [key, "mod_revision", random.choice("=<>"), present.get("mod_revision", 0)]
        compare: list[Json] = [guard]
        then: list[Json] = [["put", key, self.issued], ["get", other]]
        return kind, None, {"compare": compare, "then": then, "else": [["get", key]]}

    def apply(self, f: str, key: Key, value: Json) -> Json:
        """Applies an operation with etcd's semantics."""
        if f == "get":
            return self._get(key)
        if f == "watch":
            assert isinstance(value, dict)
            return self._watch(value)
        self.revision += 1
        if f == "put":
            self._put(key, value)
            return {"revision": self.revision}
        if f == "delete":
            deleted = self._delete(key)
            self.revision -= 1 - deleted
            return {"deleted": deleted, "revision": self.revision}
        if f == "cas":
            assert isinstance(value, list)
            succeeded = self.cells.get(key, {}).get("value") == value[0]
            if succeeded:
                self._put(key, value[1])
            self.revision -= not succeeded
            return {"succeeded": succeeded, "revision": self.revision}
        assert isinstance(value, dict)
        return self._txn(value)

    def _txn(self, request: dict[str, Json]) -> Json:
        guards = request["compare"]
        then = request["then"]
        otherwise = request["else"]
        assert isinstance(guards, list)
        assert isinstance(then, list)
        assert isinstance(otherwise, list)
        succeeded = True
        for guard in guards:
            assert isinstance(guard, list)
            assert isinstance(guard[0], str)
            held = self.cells.get(guard[0], {}).get("mod_revision", 0)
            operand = guard[3]
            assert isinstance(held, int)
            assert isinstance(operand, int)
            succeeded &= {"=": held == operand, "<": held < operand, ">": held > operand}[str(guard[2])]
        results: list[Json] = []
        for step in then if succeeded else otherwise:
            assert isinstance(step, list)
            assert isinstance(step[1], str)
            if step[0] == "put":
                self._put(step[1], step[2])
                results.append(None)
            else:
                results.append(self._get(step[1], header=False))
        self.revision -= not succeeded
        return {"succeeded": succeeded, "revision": self.revision, "results": results}

    def _get(self, key: Key, *, header: bool = True) -> Json:
        if key not in self.cells:
            return None
        return self.cells[key] | ({"revision": self.revision} if header else {})

    def _put(self, key: Key, value: Json) -> None:
        before = self.cells.get(key, {"create_revision": self.revision, "version": 0})
        version = before["version"]
        assert isinstance(version, int)
        self.cells[key] = before | {"value": value, "version": version + 1, "mod_revision": self.revision}
        self.events.append({"type": "put", "key": key, "value": value, "revision": self.revision})

    def _delete(self, key: Key) -> int:
        if self.cells.pop(key, None) is None:
            return 0
        self.events.append({"type": "delete", "key": key, "value": None, "revision": self.revision})
        return 1

    def _watch(self, request: dict[str, Json]) -> Json:
        start = request["from"]
        key = request.get("key")
        prefix = request.get("prefix", "")
        assert isinstance(start, int)
        assert isinstance(prefix, str)
        matching: list[Json] = []
        for event in self.events:
            revision = event["revision"]
            assert isinstance(revision, int)
            if revision >= start and key in (None, event["key"]) and str(event["key"]).startswith(prefix):
                matching.append(event)
        return {"events": matching, "revision": self.revision}


@dataclass(slots=True)
class Lists:
    """Lists under atomic transactions."""

    keys: int = 3
    issued: int = 0
    lists: dict[str, list[Json]] = field(default_factory=dict)

    def next_operation(self, process: int, random: Random) -> OperationRequest:
        """Returns a transaction of one to four reads and appends."""
        steps: list[Json] = []
        for _ in range(random.randrange(1, 5)):
            key = f"k{random.randrange(self.keys)}"
            if random.random() < 0.5:
                steps.append(["r", key, None])
            else:
                self.issued += 1
                steps.append(["append", key, self.issued])
        return "txn", None, steps

    def apply(self, f: str, key: Key, value: Json) -> Json:
        """Applies the transaction atomically."""
        assert isinstance(value, list)
        done: list[Json] = []
        for step in value:
            assert isinstance(step, list)
            assert isinstance(step[1], str)
            elements = self.lists.setdefault(step[1], [])
            if step[0] == "append":
                elements.append(step[2])
                done.append(step)
            else:
                done.append(["r", step[1], list(elements)])
        return done


@dataclass(slots=True)
class Broker:
    """Partitions with offsets. Each process polls from its own position."""

    partitions: int = 2
    issued: int = 0
    logs: dict[Key, list[Json]] = field(default_factory=dict)
    positions: dict[tuple[int, Key], int] = field(default_factory=dict)

    def next_operation(self, process: int, random: Random) -> OperationRequest:
        """Returns a send, a poll or a drain. A poll's value identifies the process, and checkers ignore it."""
        key = f"p{random.randrange(self.partitions)}"
        kind = random.choice(("send", "send", "poll", "drain"))
        if kind == "send":
            self.issued += 1
            return kind, key, self.issued
        return kind, key, process if kind == "poll" else None

    def apply(self, f: str, key: Key, value: Json) -> Json:
        """Appends to a partition, or reads from it."""
        log = self.logs.setdefault(key, [])
        if f == "send":
            log.append(value)
            return [len(log) - 1, value]
        if f == "drain":
            return [[offset, message] for offset, message in enumerate(log)]
        assert isinstance(value, int)
        start = self.positions.get((value, key), 0)
        self.positions[value, key] = len(log)
        return [[offset, log[offset]] for offset in range(start, len(log))]


@dataclass(slots=True)
class LockService:
    """Locks with fencing tokens. A token is rejected once its lease has expired."""

    locks: int = 2
    token: int = 0
    holders: dict[Key, int] = field(default_factory=dict)
    """The currently valid token of each lock."""

    def next_operation(self, process: int, random: Random) -> OperationRequest:
        """Returns an acquire, or a use of a recent token that may be stale. Occasionally expires a lease."""
        key = f"l{random.randrange(self.locks)}"
        if random.random() < 0.1:
            self.holders.pop(key, None)
        kind = random.choice(("acquire", "fenced-write", "renew", "release"))
        if kind == "acquire" or not self.token:
            return "acquire", key, None
        return kind, key, max(1, self.token - random.randrange(3))

    def apply(self, f: str, key: Key, value: Json) -> Json:
        """Returns the token for an acquire, None for an accepted use, and False for a rejected operation."""
        if f == "acquire":
            if key in self.holders:
                return False
            self.token += 1
            self.holders[key] = self.token
            return self.token
        if value is None or self.holders.get(key) != value:
            return False
        if f == "release":
            del self.holders[key]
        return None


@dataclass(slots=True)
class _PendingOperation:
    invocation: Invocation
    ask: OperationRequest
    fate: str
    """`ok`, `fail`, or `lost`."""
    applied: bool = False
    answer: Json = None


def make_history(
    subject: CorrectObject,
    random: Random,
    *,
    operations: int = 40,
    processes: int = 4,
    lost: float = 0.08,
    failed: float = 0.08,
    refused: Callable[[str, Json], bool] = lambda f, answer: False,
) -> History:
    """Returns a history of concurrent clients. `refused` selects the results that are recorded as `fail`."""
    lines: list[bytes] = []
    recorder = HistoryRecorder(lines.append, lambda: len(lines) * 1000)
    clients: dict[int, _PendingOperation] = {}
    unapplied: list[OperationRequest] = []
    asked = 0
    while asked < operations or clients:
        if unapplied and random.random() < 0.2:
            subject.apply(*unapplied.pop(random.randrange(len(unapplied))))
        process = random.randrange(processes)
        client = clients.get(process)
        if client is None:
            if asked < operations:
                asked += 1
                ask = subject.next_operation(process, random)
                chance = random.random()
                fate = "lost" if chance < lost else "fail" if chance < lost + failed else "ok"
                clients[process] = _PendingOperation(recorder.invoke(process, *ask), ask, fate)
        elif client.fate == "ok" and not client.applied:
            client.answer = subject.apply(*client.ask)
            client.applied = True
        else:
            del clients[process]
            if client.fate == "lost":
                recorder.info(client.invocation, error="timed out")
                # A lost poll has no effect, because only the client advances its position.
                if client.ask[0] != "poll" and random.random() < 0.7:
                    unapplied.append(client.ask)
            elif client.fate == "fail" or refused(client.ask[0], client.answer):
                recorder.fail(client.invocation, error="refused")
            else:
                recorder.ok(client.invocation, client.answer)
    return pair_events(parse_events(lines))
