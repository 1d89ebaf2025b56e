"""The `_tasks` API, for the operations that were started with `wait_for_completion=false`."""

from typing import Any

from cluster.service.members import ClusterIdentity
from services.search.api.cluster import describe_node
from services.search.api.name_patterns import check_pattern_count
from services.search.api.rest import WAIT_S_MAX, Call, RestApi
from services.search.coordinator.nodes import Node
from services.search.errors import ILLEGAL_ARGUMENT, SearchError
from services.search.options import matches_any, parse_seconds
from services.search.peers import TaskRequest
from services.search.tasks import Tasks


def _check_task_id(text: str) -> None:
    _, _, number = text.partition(":")
    if not number.isdecimal():
        raise SearchError(ILLEGAL_ARGUMENT, f"malformed task id {text}")


def _wait_s(call: Call) -> float:
    """Returns the time for which a request waits for a task to complete. It is 0 only if the request does not wait."""
    if not call.flag("wait_for_completion"):
        return 0.0
    timeout_s = parse_seconds(call.options.text("timeout", "30s"))
    return min(max(timeout_s, 0.001), WAIT_S_MAX)


def _by_id(tasks: list[dict[str, Any]]) -> dict[str, Any]:
    return {f"{task['node']}:{task['id']}": task for task in tasks}


def _by_node(identity: ClusterIdentity, tasks: list[dict[str, Any]]) -> dict[str, Any]:
    nodes = {}
    for member in identity.members:
        node = Node(member, "")
        if node_tasks := [task for task in tasks if task["node"] == node.id]:
            nodes[node.id] = describe_node(node) | {"tasks": _by_id(node_tasks)}
    return {"nodes": nodes}


class TaskApi:
    """Converts requests to calls of `Tasks`."""

    def __init__(self, rest: RestApi, tasks: Tasks) -> None:
        self._tasks = tasks
        rest.add_operation("tasks.list", "GET", "/_tasks", self.list_tasks, "actions detailed group_by")
        rest.add_operation("tasks.get", "GET", "/_tasks/{name}", self.get_task, "wait_for_completion")
        rest.add_operation("tasks.cancel", "POST", "/_tasks/{name}/_cancel", self.cancel_task, "wait_for_completion")

    async def list_tasks(self, call: Call) -> Any:
        patterns = call.names("actions") or ["*"]
        check_pattern_count(len(patterns))
        grouping = call.options.choice("group_by", ("nodes", "parents", "none"), "nodes")
        running, unreachable = await self._tasks.running(call.caller.user)
        tasks = [task for task in running if matches_any(patterns, task["action"])]
        if grouping == "nodes":
            response = _by_node(self._tasks.identity, tasks)
        elif grouping == "parents":
            response = {"tasks": _by_id(tasks)}
        else:
            response = {"tasks": tasks}
        if unreachable:  # Without this list, a client would conclude that the tasks of these nodes have completed.
            response["node_failures"] = [
                {"type": "failed_node_exception", "reason": f"Failed node [{node_id}]", "node_id": node_id}
                for node_id in unreachable
            ]
        return response

    async def get_task(self, call: Call, name: str) -> Any:
        wait_s = _wait_s(call)
        _check_task_id(name)
        return await self._tasks.get(TaskRequest(name, call.caller.user, "wait" if wait_s else "get", wait_s))

    async def cancel_task(self, call: Call, name: str) -> Any:
        _check_task_id(name)
        response = await self._tasks.get(TaskRequest(name, call.caller.user, "cancel", _wait_s(call)))
        call.caller.require_valid_credentials()
        task = response["task"]
        if not task["cancelled"]:
            return {"nodes": {}}
        return _by_node(self._tasks.identity, [task])
