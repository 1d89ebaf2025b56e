"""The cache workload, and the invariants that must hold afterward despite any faults.

INCR never returns a value twice, and the counter includes all acknowledged increments. Each job is popped once and none
is lost. Set members stay until they are removed, and do not reappear. A lock has one holder. List transactions are
checked with the `list-append` model.
"""

import asyncio
import itertools
import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from typing import TypeAlias

import hiredis

from lab.checkers.history import HistoryRecorder, Json
from lab.sim.scenario_config import GuaranteeViolation, InvariantViolation
from runtime import Runtime
from services.cache.protocol.client import Client, NoReply, Reply
from services.cache.simulation.cluster_client import ClusterClient

AnyClient: TypeAlias = Client | ClusterClient
LISTS = 3
LENGTH_MAX = 24
"""The number of appends after which a list is replaced with a new one."""
LOCK_HOLD_S = 0.1


class CacheWorkload:
    """The operations and observations of all clients in a run."""

    def __init__(self, recorder: HistoryRecorder, source: random.Random, prefix: str = "") -> None:
        self._recorder = recorder
        self._source = source
        self._numbers = itertools.count(1)
        self._appended: Counter[str] = Counter()
        self._prefix = prefix
        self._counter = f"{prefix}counter"
        self._jobs = f"{prefix}jobs"
        self._members = f"{prefix}members"
        self._locks = [f"{prefix}lock"]
        """The lock keys used so far; the last is current. A key is abandoned when its holder becomes unknown."""
        self._holders: dict[str, int] = {}
        self._lock_faults: list[str] = []
        self._added = dict[int, bool]()
        """Whether the SADD was acknowledged, for each member that was added to the Redis set."""
        self._removed = dict[int, bool]()
        """For each set member passed to SREM, whether its removal was acknowledged."""
        self._lists = [f"{prefix}list-{number}" for number in range(LISTS)]
        self.incr_results: list[int] = []
        self.unknown_incrs = 0
        self.pushed_jobs: set[int] = set()
        """Jobs whose RPUSH was acknowledged."""
        self.popped_jobs: Counter[int] = Counter()
        self.unknown_pops = 0

    async def run_random_operation(self, client: AnyClient, who: str) -> None:
        """Runs one random operation. Raises NoReply."""
        operations = (
            self._increment,
            self._push_job,
            self._pop_job,
            self._add_member,
            self._remove_member,
            self._lock_and_unlock,
            *[self._run_random_transaction] * 3,
        )
        operation = self._source.choice(operations)
        await operation(client, who)

    async def _execute_or_raise(self, client: AnyClient, *argv: str | int) -> Reply:
        """Returns a command's reply. Raises NoReply also for an error reply, so that the client switches nodes."""
        reply = await client.execute(argv)
        if isinstance(reply, hiredis.ReplyError):
            client.close()
            raise NoReply(str(reply))
        return reply

    async def _increment(self, client: AnyClient, _: str) -> None:
        try:
            answer = await client.execute(("INCR", self._counter))
        except NoReply:
            self.unknown_incrs += 1
            raise
        if isinstance(answer, int):
            self.incr_results.append(answer)

    async def _push_job(self, client: AnyClient, _: str) -> None:
        job = next(self._numbers)
        length = await client.execute(("RPUSH", self._jobs, job))
        if isinstance(length, int):
            self.pushed_jobs.add(job)

    async def _pop_job(self, client: AnyClient, _: str) -> None:
        try:
            answer = await client.execute(("BLPOP", self._jobs, 1))
        except NoReply:
            self.unknown_pops += 1
            raise
        if isinstance(answer, list):
            _key, job = answer
            self.popped_jobs[int(job)] += 1  # type: ignore[arg-type]

    async def _add_member(self, client: AnyClient, _: str) -> None:
        member = next(self._numbers)
        self._added[member] = False
        await self._execute_or_raise(client, "SADD", self._members, member)
        self._added[member] = True

    async def _remove_member(self, client: AnyClient, _: str) -> None:
        if self._added:
            member = self._source.choice(list(self._added))
            self._removed.setdefault(member, False)
            if await self._execute_or_raise(client, "SREM", self._members, member) == 1:
                self._removed[member] = True

    async def _lock_and_unlock(self, client: AnyClient, _: str) -> None:
        lock = self._locks[-1]
        token = next(self._numbers)
        try:
            acquired = await self._execute_or_raise(client, "SET", lock, token, "NX")
            if acquired is None:
                return
            holder = self._holders.setdefault(lock, token)
            if holder != token:
                self._lock_faults.append(f"{holder} and {token} hold {lock} at once")
            await asyncio.sleep(LOCK_HOLD_S)
            self._holders.pop(lock, None)
            stored_token = await self._execute_or_raise(client, "GETDEL", lock)
            if stored_token != b"%d" % token:
                self._lock_faults.append(f"{token} holds {lock}, which has {stored_token!r}")
        except NoReply:
            self._locks.append(f"{self._prefix}lock-{token}")
            raise

    async def read_first_list_key(self, client: AnyClient, who: str) -> None:
        """Reads only the workload's first list key, so that all such reads go to one node. Raises NoReply."""
        await self._run_transaction(client, who, [["r", self._lists[0], None]])

    async def _run_random_transaction(self, client: AnyClient, who: str) -> None:
        lists_max = 1 if isinstance(client, ClusterClient) else LISTS  # In cluster mode, keys must share a slot.
        await self._run_transaction(client, who, self._random_list_operations(lists_max))

    async def _run_transaction(self, client: AnyClient, who: str, steps: list[Json]) -> None:
        invocation = self._recorder.invoke(who, "txn", None, steps)
        try:
            answers = await client.execute(("MULTI",), *map(_step_to_command, steps), ("EXEC",))
        except NoReply as error:
            self._recorder.info(invocation, error=str(error))
            raise
        if not isinstance(answers, list):
            self._recorder.fail(invocation)
            return
        self._recorder.ok(
            invocation, [_fill_in_read_result(step, answer) for step, answer in zip(steps, answers, strict=True)]
        )

    def _random_list_operations(self, lists_max: int) -> list[Json]:
        steps: list[Json] = []
        list_count = self._source.randint(1, lists_max)
        for index in self._source.sample(range(LISTS), list_count):
            name = self._lists[index]
            if self._source.random() < 0.5:
                steps.append(["r", name, None])
            else:
                steps.append(["append", name, next(self._numbers)])
                self._appended[name] += 1
                if self._appended[name] >= LENGTH_MAX:
                    self._lists[index] = f"{self._prefix}list-{next(self._numbers)}"
        return steps

    async def audit(self, client: AnyClient) -> str:
        """Checks all invariants after the faults end, and returns a summary. Raises InvariantViolation, NoReply."""
        await self.read_lists(client)
        twice = [answer for answer, count in Counter(self.incr_results).items() if count > 1]
        if twice:
            raise GuaranteeViolation(f"INCR returned a value twice: {sorted(twice)[:5]}")
        summary = await self.audit_partition_invariants(client)
        return f"{summary}, {self._appended.total()} elements"

    async def audit_partition_invariants(self, client: AnyClient) -> str:
        """Checks the invariants that also hold when nodes serve without a majority."""
        if self._lock_faults:
            raise InvariantViolation("lock", self._lock_faults[0])
        total = await self._check_counter(client)
        await self._check_jobs_exactly_once(client)
        job_count = len(self.pushed_jobs)
        member_count = await self._check_set_members(client)
        return f"{total} increments, {job_count} jobs, {member_count} members"

    async def _check_set_members(self, client: AnyClient) -> int:
        reply = await self._execute_or_raise(client, "SMEMBERS", self._members)
        members = {int(member) for member in reply}  # type: ignore[arg-type, union-attr]
        added = {member for member, is_acknowledged in self._added.items() if is_acknowledged}
        removed = {member for member, is_acknowledged in self._removed.items() if is_acknowledged}
        lost = added - self._removed.keys() - members
        returned = removed & members
        if lost or returned:
            raise InvariantViolation("members", f"{sorted(lost)[:5]} are lost, {sorted(returned)[:5]} have returned")
        return len(members)

    async def _check_counter(self, client: AnyClient) -> int:
        """Checks and returns the counter's value. Raises GuaranteeViolation, NoReply."""
        value = await client.execute(("GET", self._counter))
        total = int(value) if isinstance(value, bytes) else 0
        if not len(self.incr_results) <= total <= len(self.incr_results) + self.unknown_incrs:
            raise GuaranteeViolation(
                f"counter is {total}: {len(self.incr_results)} INCRs acknowledged, {self.unknown_incrs} unknown"
            )
        return total

    async def _check_jobs_exactly_once(self, client: AnyClient) -> None:
        """Checks that each job is queued or was popped, exactly once. Raises InvariantViolation, NoReply."""
        queued = await client.execute(("LRANGE", self._jobs, 0, -1))
        jobs = self.popped_jobs
        if isinstance(queued, list):
            jobs = self.popped_jobs + Counter(int(job) for job in queued)  # type: ignore[arg-type]
        doubled = [job for job, count in jobs.items() if count > 1]
        if doubled:
            raise InvariantViolation("queue", f"jobs are duplicated: {sorted(doubled)[:5]}")
        lost = self.pushed_jobs - jobs.keys()
        if len(lost) > self.unknown_pops:
            raise InvariantViolation("queue", f"jobs are lost: {sorted(lost)[:5]}")

    def all_keys(self) -> list[str]:
        return [self._counter, self._jobs, self._members, *self._locks, *self._appended]

    def read_commands(self) -> list[tuple[str | int, ...]]:
        """Returns read-only commands that fetch the contents of all keys."""
        lists = [("LRANGE", name, 0, -1) for name in (self._jobs, *self._appended)]
        strings = [("GET", name) for name in (self._counter, *self._locks)]
        return [*strings, ("SORT_RO", self._members), *lists]

    async def read_lists(self, client: AnyClient) -> None:
        for name in self._appended:
            steps: list[Json] = [["r", name, None]]
            invocation = self._recorder.invoke("auditor", "txn", None, steps)
            try:
                answer = await client.execute(("LRANGE", name, 0, -1))
            except NoReply as error:
                self._recorder.info(invocation, error=str(error))
                raise
            self._recorder.ok(invocation, [_fill_in_read_result(steps[0], answer)])


def _step_to_command(step: Json) -> tuple[str | int, ...]:
    assert isinstance(step, list)
    kind, name, element = step
    return ("LRANGE", str(name), 0, -1) if kind == "r" else ("RPUSH", str(name), int(str(element)))


def _fill_in_read_result(step: Json, answer: object) -> Json:
    assert isinstance(step, list)
    kind, name, _ = step
    if kind != "r":
        return step
    assert isinstance(answer, list)
    return ["r", name, [int(element) for element in answer]]


async def run_client(
    runtime: Runtime,
    workload: CacheWorkload,
    nodes: Sequence[str],
    who: str,
    stopping: asyncio.Event,
    connect: Callable[[Runtime, str], Awaitable[AnyClient]] = Client.connect,
    *,
    only_reads: bool = False,
) -> None:
    """Runs one client until `stopping` is set, reconnecting to a random node when its connection fails."""
    connection_number = 0
    while not stopping.is_set():
        connection_number += 1
        try:
            node = nodes[runtime.random.integer(0, len(nodes))]
            with closing(await connect(runtime, node)) as client:
                while not stopping.is_set():
                    operation = workload.read_first_list_key if only_reads else workload.run_random_operation
                    await operation(client, f"{who}.{connection_number}")
                    await asyncio.sleep(runtime.random.random() * 0.2)
        except (OSError, NoReply):
            await asyncio.sleep(0.1)
