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
from services.search.errors import REJECTED_EXECUTION, TIMEOUT, SearchError
from services.search.peers import ALL, PeerResponse, Peers, TaskRequest, member_prefix
from services.search.store.documents import FAILURES, to_search_error

TASKS_MAX = 200
"""The running tasks of a node, and also the completed tasks that it keeps. A result lists up to a batch of failures."""
_NUMBER_BYTES = 6
"""The size of a task's number, which JavaScript must represent exactly."""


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
    """0 until `done` is set."""
    result: dict[str, Any] = field(default_factory=dict)
    """The `response` or the `error`. It is final once `done` is set."""
    done: asyncio.Event = field(default_factory=asyncio.Event)


class Tasks:
    """The tasks of all nodes. The ID of a task is `NODE:NUMBER`."""

    def __init__(self, runtime: Runtime, peers: Peers) -> None:
        self.identity = peers.identity
        self._runtime = runtime
        self._peers = peers
        self._tasks: dict[str, Task] = {}
        """The tasks of this node. Invariant: the completed tasks are in the order of their completion."""
        self._starting: asyncio.Queue[tuple[str, Callable[[], Awaitable[Any]]]] = asyncio.Queue()
        peers.handle(TaskRequest, self._serve)

    def start(self, task: Task, work: Callable[[], Awaitable[Any]]) -> str:
        """Starts a task whose work returns its response, and returns its ID. Raises SearchError."""
        running = [other for other in self._tasks.values() if not other.done.is_set()]
        if len(running) >= TASKS_MAX:
            raise SearchError(REJECTED_EXECUTION, f"a node runs at most {TASKS_MAX} tasks", 429)
        # The number is random, so that a restart does not reuse it.
        number = int.from_bytes(self._runtime.random.bytes(_NUMBER_BYTES), "big")
        task_id = f"{member_prefix(self.identity.member.id)}:{number}"
        task.started_ms = self._now_ms()
        self._tasks[task_id] = task
        self._starting.put_nowait((task_id, work))
        return task_id

    async def run(self) -> None:
        """Runs the tasks until it is cancelled."""
        async with TaskScope("search tasks") as scope:
            while True:
                task_id, work = await self._starting.get()
                scope.spawn(self._run_task(task_id, work), name="search task")

    async def get(self, request: TaskRequest) -> dict[str, Any]:
        """Returns the state of one task, with its result if it has completed. Raises SearchError."""
        response = await self._peers.call_owner(request.id, request, request.timeout_s)
        return msgspec.json.decode(response.json, type=list[dict[str, Any]])[0]

    async def running(self, user: str) -> tuple[list[dict[str, Any]], list[str]]:
        """Returns the descriptions of a user's running tasks, and the nodes that did not respond."""
        members = self._peers.owners(ALL)
        request = TaskRequest(ALL, user)
        responses = await asyncio.gather(*(self._peers.call(member, request, timeout_s=0) for member in members))
        descriptions = []
        unreachable = []
        for member, response in zip(members, responses, strict=True):
            if response is None:
                unreachable.append(member_prefix(member))
            else:
                descriptions += [state["task"] for state in msgspec.json.decode(response.json)]
        return descriptions, unreachable

    async def _run_task(self, task_id: str, work: Callable[[], Awaitable[Any]]) -> None:
        task = self._tasks[task_id]
        # This result remains if `job_item` logs an unexpected exception.
        task.result = {"error": {"type": "exception", "reason": "internal error; see the node's log"}}
        with job_item("search task", task_id):
            try:
                task.result = {"response": await work()}
            except FAILURES as error:
                task.result = {"error": to_search_error(error).cause()}
        task.ended_ms = self._now_ms()
        task.done.set()
        self._tasks[task_id] = self._tasks.pop(task_id)  # Moves the task to the end.
        self._drop_oldest_results()

    def _drop_oldest_results(self) -> None:
        completed = [task_id for task_id, task in self._tasks.items() if task.done.is_set()]
        for task_id in completed[:-TASKS_MAX]:
            del self._tasks[task_id]

    async def _serve(self, request: TaskRequest) -> PeerResponse:
        visible = {task_id: task for task_id, task in self._tasks.items() if task.user == request.user}
        if request.id == ALL:
            states = [self._state(task_id, task) for task_id, task in visible.items() if not task.done.is_set()]
            return PeerResponse(json=msgspec.json.encode(states))
        task = visible.get(request.id)
        if task is None:
            reason = f"task [{request.id}] isn't running and hasn't stored its results"
            raise SearchError("resource_not_found_exception", reason, 404)
        if request.action == "cancel" and not task.done.is_set():
            task.is_cancelled = True
        if request.timeout_s:
            await wait_for_event(task.done, request.timeout_s)
        if request.action == "wait" and not task.done.is_set():
            raise SearchError(TIMEOUT, f"Timed out waiting for completion of task [{request.id}]", 408)
        return PeerResponse(json=msgspec.json.encode([self._state(request.id, task)]))

    def _state(self, task_id: str, task: Task) -> dict[str, Any]:
        node, _, number = task_id.partition(":")
        until_ms = task.ended_ms or self._now_ms()
        running_ms = max(0, until_ms - task.started_ms)
        description = {
            "node": node,
            "id": int(number),
            "type": "transport",
            "action": task.action,
            "status": task.status,
            "description": task.description,
            "start_time_in_millis": task.started_ms,
            "running_time_in_nanos": running_ms * 1_000_000,
            "cancellable": True,
            "cancelled": task.is_cancelled,
            "headers": {},
        }
        if not task.done.is_set():
            return {"completed": False, "task": description}
        return {"completed": True, "task": description, **task.result}

    def _now_ms(self) -> int:
        return int(self._runtime.clock.wall_s() * 1000)
