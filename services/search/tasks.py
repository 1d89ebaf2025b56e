"""Operations that continue after their request, as with `wait_for_completion=false`.

A task and its result exist only in the memory of the node that runs it. Only the user who started it can see it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from cluster.jobs import job_item
from runtime import Runtime
from runtime.tasks import TaskScope, wait_for_event
from services.search.errors import SearchError
from services.search.peers import ALL, PeerResponse, Peers, TaskRequest
from services.search.store.documents import FAILURES, to_search_error

RUNNING_MAX = 32
RESULTS_MAX = 200
"""The number of completed tasks that a node keeps. A result lists up to one batch of failures."""


@dataclass(slots=True)
class Task:
    """An operation. Its work updates `status`, and ends early once `is_cancelled` is set."""

    user: str
    action: str
    description: str
    status: dict[str, Any]
    is_cancelled: bool = False
    started_ms: int = 0
    ended_ms: int = 0
    result: dict[str, Any] = field(default_factory=dict)
    done: asyncio.Event = field(default_factory=asyncio.Event)


class Tasks:
    """The tasks of all nodes. The ID of a task is `NODE:NUMBER`."""

    def __init__(self, runtime: Runtime, peers: Peers) -> None:
        self.identity = peers.identity
        self._runtime = runtime
        self._peers = peers
        self._tasks: dict[str, Task] = {}
        self._starting: asyncio.Queue[tuple[str, Callable[[], Awaitable[Any]]]] = asyncio.Queue()
        peers.handle(TaskRequest, self._serve)

    def start(self, task: Task, work: Callable[[], Awaitable[Any]]) -> str:
        """Starts a task whose work returns its response, and returns its ID. Raises SearchError."""
        if sum(not each.done.is_set() for each in self._tasks.values()) >= RUNNING_MAX:
            raise SearchError("rejected_execution_exception", f"a node runs at most {RUNNING_MAX} tasks", 429)
        # The number is random, so that a restart does not reuse it. JavaScript represents it exactly.
        task_id = f"{self._peers.identity.member.id:016x}:{int.from_bytes(self._runtime.random.bytes(6), 'big')}"
        task.started_ms = self._now_ms()
        self._tasks[task_id] = task
        self._starting.put_nowait((task_id, work))
        return task_id

    async def run(self) -> None:
        """Runs the tasks until it is cancelled."""
        async with TaskScope("search tasks") as scope:
            while True:
                scope.spawn(self._run_task(*await self._starting.get()), name="search task")

    async def get(self, request: TaskRequest) -> dict[str, Any]:
        """Returns the state of one task, with its result if it has completed. Raises SearchError."""
        response = await self._peers.call_owner(request.id, request, request.timeout_s)
        return msgspec.json.decode(response.json, type=list[dict[str, Any]])[0]

    async def running(self, user: str) -> tuple[list[dict[str, Any]], list[str]]:
        """Returns the descriptions of a user's running tasks, and the nodes that did not respond."""
        members = self._peers.owners(ALL)
        responses = await asyncio.gather(*(self._peers.call(each, TaskRequest(ALL, user), 0) for each in members))
        tasks = [state["task"] for each in responses if each for state in msgspec.json.decode(each.json)]
        return tasks, [f"{member:016x}" for member, each in zip(members, responses, strict=True) if each is None]

    async def _run_task(self, task_id: str, work: Callable[[], Awaitable[Any]]) -> None:
        task = self._tasks[task_id]
        task.result = {"error": {"type": "exception", "reason": "internal error; see the node's log"}}
        with job_item("search task", task_id):
            try:
                task.result = {"response": await work()}
            except FAILURES as error:
                task.result = {"error": to_search_error(error).cause()}
        task.ended_ms = self._now_ms()
        task.done.set()
        self._tasks[task_id] = self._tasks.pop(task_id)  # The oldest result is dropped first.
        for key in [key for key, each in self._tasks.items() if each.done.is_set()][:-RESULTS_MAX]:
            del self._tasks[key]

    async def _serve(self, request: TaskRequest) -> PeerResponse:
        own = {key: each for key, each in self._tasks.items() if each.user == request.user}
        if request.id == ALL:
            states = [self._state(key, each) for key, each in own.items() if not each.done.is_set()]
            return PeerResponse(json=msgspec.json.encode(states))
        if (task := own.get(request.id)) is None:
            reason = f"task [{request.id}] isn't running and hasn't stored its results"
            raise SearchError("resource_not_found_exception", reason, 404)
        if request.action == "cancel" and not task.done.is_set():
            task.is_cancelled = True
        if request.timeout_s:
            await wait_for_event(task.done, request.timeout_s)
        if request.action == "wait" and not task.done.is_set():
            raise SearchError("timeout_exception", f"Timed out waiting for completion of task [{request.id}]", 408)
        return PeerResponse(json=msgspec.json.encode([self._state(request.id, task)]))

    def _state(self, task_id: str, task: Task) -> dict[str, Any]:
        node, _, number = task_id.partition(":")
        description = {
            "node": node,
            "id": int(number),
            "type": "transport",
            "action": task.action,
            "status": task.status,
            "description": task.description,
            "start_time_in_millis": task.started_ms,
            "running_time_in_nanos": max(0, (task.ended_ms or self._now_ms()) - task.started_ms) * 1_000_000,
            "cancellable": True,
            "cancelled": task.is_cancelled,
            "headers": {},
        }
        is_done = task.done.is_set()
        return {"completed": is_done, "task": description, **(task.result if is_done else {})}

    def _now_ms(self) -> int:
        return int(self._runtime.clock.wall_s() * 1000)
