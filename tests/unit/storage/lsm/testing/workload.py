"""A seeded random workload on an engine, checked against the model at every step.

A crash may lose only a suffix of the unflushed writes. The workload keeps a copy of the model after each write since
the last durable one, and a reopened engine must match one of these copies. Any error other than OSError is a failure.
"""

from dataclasses import dataclass

from runtime import Disk, Randomness
from storage.engine import EngineReader, Snapshot, WriteBatch
from storage.lsm.engine import LsmEngine
from storage.lsm.options import LsmOptions
from storage.merge_operators import AppendOperator
from tests.unit.storage.batches import expiring_batch, merge_batch, range_deletion
from tests.unit.storage.lsm.testing.model import Model

SNAPSHOTS_MAX = 3
SHOWN_MAX = 3
"""Maximum number of differences to show."""


class ManualClock:
    """A clock that advances only when the test sets it."""

    def __init__(self) -> None:
        self.now_s = 1000.0

    def wall_s(self) -> float:
        return self.now_s

    def monotonic_s(self) -> float:
        return self.now_s


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkloadOptions:
    """The workload's sizes and action frequencies."""

    keys: int = 200
    """Number of distinct keys."""
    value_bytes: int = 60
    """Maximum value size."""
    range_keys: int = 25
    """Maximum number of keys in a deleted or scanned range."""
    path: str = "data/lsm"
    keep_states: bool = True
    """Whether to keep a copy of the model for each write that is not yet durable. Crash tests require this."""
    weights: tuple[tuple[str, int], ...] = (
        ("put", 40),
        ("delete", 8),
        ("batch", 15),
        ("merge", 8),
        ("expiring", 4),
        ("delete_range", 3),
        ("get", 10),
        ("scan", 3),
        ("snapshot", 4),
        ("close_snapshot", 4),
        ("throttle", 10),
        ("flush", 2),
        ("time", 2),
        ("compact", 1),
        ("checkpoint", 1),
    )
    """Actions and their relative weights."""


class ModelMismatchError(AssertionError):
    """The engine's contents differ from the model."""


class Workload:
    """A workload on one engine across crashes and restarts."""

    def __init__(self, disk: Disk, random: Randomness, engine_options: LsmOptions, options: WorkloadOptions) -> None:
        self.engine: LsmEngine | None = None
        self.clock = ManualClock()
        self.model = Model()
        self.steps = 0
        self._disk = disk
        self._random = random
        self._engine_options = engine_options
        self._options = options
        self._states: list[Model] = [self.model.copy()]
        self._snapshots: list[tuple[Snapshot, Model]] = []
        self._actions = [name for name, weight in options.weights for _ in range(weight)]
        self._checkpoints = 0
        self.checkpoint_sizes: list[int] = []
        """The expected number of keys in each requested checkpoint."""

    async def open_engine(self) -> None:
        """Opens the engine and resets the model to the matching state. Raises ModelMismatchError if none matches."""
        self._snapshots.clear()
        self.engine = await self.open(self._options.path)
        found = dict(self.engine.scan())
        for state in reversed(self._states):
            if state.visible(self._now_ms) == found:
                self.model = state.copy()
                break
        else:
            newest = self._states[-1].visible(self._now_ms)
            raise ModelMismatchError(
                f"none of {len(self._states)} states is what was found; to the newest: "
                f"{_describe_difference(newest, found)}"
            )
        # The recovered state is the new baseline, and lost writes are discarded. Without crashes, only the current
        # state matters.
        self._states = [self.model.copy() if self._options.keep_states else self.model]

    async def open(self, path: str) -> LsmEngine:
        """Opens an engine in `path` with the workload's options."""
        return await LsmEngine.open(
            self._disk,
            path,
            clock=self.clock,
            random=self._random,
            options=self._engine_options,
            operator=AppendOperator(),
        )

    async def run_steps(self, steps: int) -> None:
        """Runs random actions. Raises OSError if the disk fails, and ModelMismatchError on a mismatch."""
        for _ in range(steps):
            self.steps += 1
            await self.run_action(self._actions[self._random.integer(0, len(self._actions))])

    async def repeat_action(self, action: str, times: int) -> None:
        """Runs one action `times` times with random arguments."""
        for _ in range(times):
            await self.run_action(action)

    async def close_engine(self) -> None:
        """Closes the engine cleanly. The engine has no write-ahead log, so unflushed writes may be lost."""
        assert self.engine is not None
        self._snapshots.clear()
        engine, self.engine = self.engine, None
        await engine.close()

    async def run_action(self, action: str) -> None:
        """Runs one action with random arguments."""
        engine = self.engine
        assert engine is not None
        model = self.model
        now_ms = self._now_ms
        if action == "put":
            key = self._random_key()
            value = self._random_value()
            model.put(key, value)
            self._record_state()
            engine.put(key, value)
        elif action == "delete":
            key = self._random_key()
            model.delete(key)
            self._record_state()
            engine.delete(key)
        elif action == "merge":
            key = self._random_key()
            value = self._random_value()
            model.merge(key, value, now_ms)
            self._record_state()
            engine.write(merge_batch(key, value))
        elif action == "expiring":
            key = self._random_key()
            value = self._random_value()
            expires_ms = now_ms + self._random.integer(1, 20_000)
            model.put(key, value, expires_ms)
            self._record_state()
            engine.write(expiring_batch(key, value, expires_ms))
        elif action == "delete_range":
            low, high = self._random_range()
            model.delete_range(low, high)
            self._record_state()
            engine.write(range_deletion(low, high))
        elif action == "batch":
            self._write_batch(engine)
        elif action == "time":
            self.clock.now_s += self._random.integer(1, 5000) / 1000
        else:
            await self._run_non_write_action(engine, action)

    async def _run_non_write_action(self, engine: LsmEngine, action: str) -> None:
        model = self.model
        now_ms = self._now_ms
        if action == "get":
            key = self._random_key()
            _assert_same(model.get(key, now_ms), engine.get(key), f"get {key!r}")
            for snapshot, state in self._snapshots:
                _assert_same(state.get(key, now_ms), snapshot.get(key), f"get {key!r} of a snapshot")
        elif action == "scan":
            self.check(*self._random_range())
        elif action == "snapshot":
            if len(self._snapshots) < SNAPSHOTS_MAX:
                self._snapshots.append((engine.snapshot(), model.copy()))
        elif action == "close_snapshot":
            if self._snapshots:
                self._snapshots.pop(self._random.integer(0, len(self._snapshots)))[0].close()
        elif action == "throttle":
            await engine.throttle()
        elif action == "flush":
            await engine.flush()
            self._mark_durable()
            self._mark_durable()
        elif action == "compact":
            await engine.compact()
            self._mark_durable()
        elif action == "checkpoint":
            await self._checkpoint(engine)
        else:
            raise ValueError(f"no action {action!r}")

    def check(self, low: bytes | None = None, high: bytes | None = None) -> None:
        """Compares forward and reverse scans of the engine and its snapshots with the model. Raises
        ModelMismatchError.
        """
        assert self.engine is not None
        readers: list[tuple[EngineReader, Model, str]] = [(self.engine, self.model, "the engine")]
        readers += [(snapshot, model, "a snapshot") for snapshot, model in self._snapshots]
        for reader, model, name in readers:
            visible = model.visible(self._now_ms)
            expected = [
                (key, visible[key])
                for key in sorted(visible)
                if (low is None or low <= key) and (high is None or key < high)
            ]
            _assert_same(expected, list(reader.scan(low, high)), f"scan of {name}")
            _assert_same(expected[::-1], list(reader.scan(low, high, reverse=True)), f"reverse scan of {name}")

    async def _checkpoint(self, engine: LsmEngine) -> None:
        self._checkpoints += 1
        path = f"data/checkpoint-{self._checkpoints}-{self._random.integer(0, 1 << 30)}"
        self.checkpoint_sizes.append(len(self.model.visible(self._now_ms)))
        await engine.checkpoint(path)
        copy = await self.open(path)
        try:
            _assert_same(self.model.visible(self._now_ms), dict(copy.scan()), "scan of a checkpoint")
        finally:
            await copy.close()

    def _write_batch(self, engine: LsmEngine) -> None:
        batch = WriteBatch()
        plain = self._random.random() < 0.5
        for _ in range(self._random.integer(0, 20)):
            kind = self._random.integer(0, 2 if plain else 4)
            key = self._random_key()
            value = self._random_value()
            if kind == 0:
                self.model.put(key, value)
                batch.put(key, value)
            elif kind == 1:
                self.model.delete(key)
                batch.delete(key)
            elif kind == 2:
                self.model.merge(key, value, self._now_ms)
                batch.merge(key, value)
            else:
                low, high = self._random_range()
                self.model.delete_range(low, high)
                batch.delete_range(low, high)
        self._record_state()
        engine.write(batch)

    def _record_state(self) -> None:
        """Records the new state before the write reaches the engine, because a failed write may still take effect."""
        if self._options.keep_states:
            self._states.append(self.model.copy())

    def _mark_durable(self) -> None:
        self._states = [self.model.copy()] if self._options.keep_states else [self.model]

    @property
    def _now_ms(self) -> int:
        return int(self.clock.now_s * 1000)

    def _random_key(self) -> bytes:
        number = self._random.integer(0, self._options.keys)
        # Lengths vary, and some keys are prefixes of others.
        return b"%06d" % number if number % 3 else b"%06d/%d" % (number // 2, number)

    def _random_value(self) -> bytes:
        # Values are long enough to be unique, so that different states have different contents.
        return self._random.bytes(self._random.integer(8, self._options.value_bytes + 1))

    def _random_range(self) -> tuple[bytes, bytes]:
        start = self._random.integer(0, self._options.keys)
        length = self._random.integer(-1, self._options.range_keys)
        return b"%06d" % start, b"%06d" % max(0, start + length)


def _assert_same(expected: object, found: object, where: str) -> None:
    if expected != found:
        if isinstance(expected, list) and isinstance(found, list):
            expected = dict(expected)
            found = dict(found)
        if isinstance(expected, dict) and isinstance(found, dict):
            raise ModelMismatchError(f"{where}: {_describe_difference(expected, found)}")
        raise ModelMismatchError(f"{where}: {expected!r} is expected, {found!r} found")


def _describe_difference(expected: dict[bytes, bytes], found: dict[bytes, bytes]) -> str:
    lacks = {key: expected[key] for key in expected if key not in found}
    more = {key: found[key] for key in found if key not in expected}
    other = {key: (expected[key], found[key]) for key in expected if key in found and expected[key] != found[key]}
    kinds: dict[str, dict[bytes, object]] = {"lacks": {**lacks}, "has more": {**more}, "has other": {**other}}
    shown = (f"{name} {len(each)}, such as {list(each.items())[:SHOWN_MAX]}" for name, each in kinds.items() if each)
    return "; ".join(shown) or "the order differs"
