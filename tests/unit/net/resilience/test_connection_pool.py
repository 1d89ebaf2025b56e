"""The connection pool against a simple model, with callers that follow the pool's protocol."""

from random import Random
from types import SimpleNamespace

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from net.resilience import ConnectionPool, PoolOptions
from runtime.real import SystemRandomness
from runtime.sim import SeededRandomness

OPEN_MAX = 3
PLACES = 4
OPTIONS = PoolOptions(idle_s=5.0, lifetime_s=100.0, wait_s=1.5, waiting_max=PLACES)


class Connection:
    """A fake connection that stays open until either side closes it."""

    def __init__(self, now_s: float) -> None:
        self.opened_s = self.touched_s = now_s
        self.is_open = True
        self.transport = SimpleNamespace(is_closing=lambda: not self.is_open, close=self.close)

    def close(self) -> None:
        self.is_open = False


class PoolModel(RuleBasedStateMachine):
    """A model that tracks which callers are using a connection, connecting, or waiting."""

    def __init__(self) -> None:
        super().__init__()
        self.pool: ConnectionPool[Connection, int] = ConnectionPool(OPTIONS, OPEN_MAX, SeededRandomness(Random(1)))
        self.now_s = 1000.0
        self.made: list[Connection] = []
        self.used: dict[int, Connection] = {}
        self.connecting: list[int] = []
        self.waiting: list[int] = []
        self.is_retired = False
        self.caller = 0

    @initialize(callers=st.integers(0, OPEN_MAX))
    def begin(self, callers: int) -> None:
        for _ in range(callers):
            self.acquire(is_new=False)

    def idle(self) -> list[Connection]:
        return [each for each in self.made if each.is_open and each not in self.used.values()]

    def serve(self) -> None:
        """Serves waiting callers, as the pool's owner must whenever a connection is released."""
        while (turn := self.pool.serve_next_waiter()) is not None:
            caller, connection = turn
            assert caller == self.waiting.pop(0)
            if connection is None:
                self.connecting.append(caller)
            else:
                self.use(caller, connection)

    def use(self, caller: int, connection: Connection) -> None:
        assert connection.is_open
        assert connection not in self.used.values()
        self.used[caller] = connection

    @rule(is_new=st.booleans())
    def acquire(self, is_new: bool) -> None:
        """Requests a connection, which must be a new one if `is_new`."""
        self.caller += 1
        idle = self.idle()
        connection = None if is_new else self.pool.take_idle()
        if connection is not None:
            assert connection.touched_s == max(each.touched_s for each in idle)
            self.use(self.caller, connection)
        elif self.pool.reserve_slot():
            assert is_new or not idle
            self.connecting.append(self.caller)
        else:
            assert len(self.used) + len(self.connecting) == OPEN_MAX
            wait_s = self.pool.enqueue_waiter(self.caller)
            assert wait_s == (1.5 if len(self.waiting) < PLACES else None)
            if wait_s is not None:
                self.waiting.append(self.caller)

    @precondition(lambda self: self.connecting)
    @rule(succeeds=st.booleans())
    def finish_connect(self, succeeds: bool) -> None:
        caller = self.connecting.pop(0)
        if succeeds:
            connection = Connection(self.now_s)
            self.made.append(connection)
            self.pool.on_connected(connection, self.now_s)
            self.use(caller, connection)
        else:
            self.pool.on_connect_failed()
            self.serve()

    @precondition(lambda self: self.used)
    @rule(number=st.integers(0, OPEN_MAX - 1), end=st.sampled_from(("good", "good", "closed", "broken")))
    def release(self, number: int, end: str) -> None:
        """Releases a connection that is good, closed by the peer, or broken."""
        connection = self.used.pop(list(self.used)[number % len(self.used)])
        self.now_s += 0.001
        connection.touched_s = self.now_s
        if end == "closed":
            connection.close()
        self.pool.release(connection, is_usable=end != "broken")
        assert not (connection.is_open and (self.is_retired or end == "broken"))
        self.serve()

    @precondition(lambda self: self.waiting)
    @rule(number=st.integers(0, PLACES - 1))
    def cancel_waiter(self, number: int) -> None:
        caller = self.waiting.pop(number % len(self.waiting))
        for _ in range(2):
            self.pool.remove_waiter(caller)

    @precondition(lambda self: self.idle())
    @rule()
    def peer_closes_idle_connection(self) -> None:
        self.idle()[0].close()

    @rule(seconds=st.sampled_from((0.1, 3.0, 30.0)))
    def advance_time(self, seconds: float) -> None:
        used = list(self.used.values())
        self.now_s += seconds
        self.pool.sweep(self.now_s)
        assert all(each.is_open for each in used)
        for connection in self.idle():
            assert self.now_s - connection.touched_s <= 5.0
            assert self.now_s - connection.opened_s <= 100.0

    @precondition(lambda self: self.caller > 20)
    @rule()
    def retire_pool(self) -> None:
        self.is_retired = True
        self.pool.retire()
        assert not self.idle()

    @invariant()
    def matches_model(self) -> None:
        idle = self.idle()
        assert list(self.pool.waiting) == self.waiting
        assert [each for each in self.pool.idle if each.is_open] == sorted(idle, key=lambda each: each.touched_s)
        assert len(idle) + len(self.used) + len(self.connecting) <= OPEN_MAX
        if self.waiting:
            assert len(self.used) + len(self.connecting) == OPEN_MAX


PoolModel.TestCase.settings = settings(max_examples=100, stateful_step_count=50, deadline=None)
TestPoolModel = PoolModel.TestCase


def test_expired_connection_closes_after_its_request() -> None:
    pool: ConnectionPool[Connection, int] = ConnectionPool(OPTIONS, 100, SystemRandomness())
    made = [Connection(0.0) for _ in range(100)]
    for connection in made:
        assert pool.reserve_slot()
        pool.on_connected(connection, 0.0)
    pool.sweep(90.0)
    assert all(connection.is_open for connection in made)
    ended = []
    for now_s in (94.0, 98.0, 100.0):
        pool.sweep(now_s)
        for connection in [each for each in made if each.is_open]:
            connection.touched_s = now_s
            pool.release(connection)
            if connection.is_open:
                assert pool.take_idle() is connection
        ended.append(sum(not each.is_open for each in made))
    assert 10 < ended[0] < ended[1] < ended[2] == 100, "they shall not end together"
    assert len(pool) == 0
