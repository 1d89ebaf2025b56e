"""The `_tasks` API, for the operations that were started with `wait_for_completion=false`."""

from typing import Any

from cluster.service.members import ClusterIdentity
from services.search.api.cluster import describe_node
from services.search.api.rest import Call, RestApi
from services.search.coordinator.nodes import Node
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import glob_matches, parse_seconds
from services.search.peers import TaskRequest
from services.search.tasks import Tasks

WAIT_S_MAX = 3600.0
PATTERNS_MAX = 100


def _task_id(text: str) -> str:
    if not text.partition(":")[2].isdecimal():
        raise SearchError(ILLEGAL_ARGUMENT, f"malformed task id {text}")
    return text


def _wait_s(call: Call) -> float:
    if not call.flag("wait_for_completion"):
        return 0.0
    return min(max(parse_seconds(call.options.text("timeout", "30s")), 0.001), WAIT_S_MAX)


def _by_node(identity: ClusterIdentity, tasks: list[dict[str, Any]]) -> dict[str, Any]:
    nodes: dict[str, Any] = {}
    for node in (Node(member, "") for member in identity.members):
        if own := {f"{node.id}:{each['id']}": each for each in tasks if each["node"] == node.id}:
            nodes[node.id] = describe_node(node) | {"tasks": own}
    return {"nodes": nodes}


class TaskApi:
    """Converts requests to calls of `Tasks`."""

    def __init__(self, rest: RestApi, tasks: Tasks) -> None:
        self._tasks = tasks
        rest.add_operation("tasks.list", "GET", "/_tasks", self.list_tasks, "actions detailed group_by")
        rest.add_operation("tasks.get", "GET", "/_tasks/{name}", self.get_task, "wait_for_completion")
        rest.add_operation("tasks.cancel", "POST", "/_tasks/{name}/_cancel", self.cancel_task, "wait_for_completion")

    async def list_tasks(self, call: Call) -> Any:
        if len(patterns := call.names("actions") or ["*"]) > PATTERNS_MAX:
            raise SearchError(ILLEGAL_ARGUMENT, f"[actions] can have at most {PATTERNS_MAX} patterns")
        grouping = call.options.choice("group_by", ("nodes", "parents", "none"), "nodes")
        running, unreachable = await self._tasks.running(call.caller.user)
        found = [each for each in running if any(glob_matches(pattern, each["action"]) for pattern in patterns)]
        by_id = {f"{each['node']}:{each['id']}": each for each in found}
        response = (
            _by_node(self._tasks.identity, found)
            if grouping == "nodes"
            else {"tasks": found if grouping == "none" else by_id}
        )
        # Without this list, a client would conclude that the tasks of these nodes have completed.
        failures = [
            {"type": "failed_node_exception", "reason": f"Failed node [{each}]", "node_id": each}
            for each in unreachable
        ]
        return response | {"node_failures": failures} if failures else response

    async def get_task(self, call: Call, name: str) -> Any:
        wait_s = _wait_s(call)
        return await self._tasks.get(TaskRequest(_task_id(name), call.caller.user, "wait" if wait_s else "get", wait_s))

    async def cancel_task(self, call: Call, name: str) -> Any:
        task = (await self._tasks.get(TaskRequest(_task_id(name), call.caller.user, "cancel", _wait_s(call))))["task"]
        call.caller.require_valid_credentials()
        return _by_node(self._tasks.identity, [task] if task["cancelled"] else [])
