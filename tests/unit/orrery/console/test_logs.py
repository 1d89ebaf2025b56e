"""The console follows one process's log, filtered by minimum level."""

import json
from contextlib import aclosing
from pathlib import Path

import pytest

from net.http import HttpError
from orrery.console.logs import LogLine, follow_log
from plugin.local.state import ClusterDirectory, ClusterState, NodeState


def record(level: str, message: str, node: str = "kv-1") -> str:
    return json.dumps({"time": "2026-01-02T03:04:05.678+00:00", "level": level, "node": node, "message": message})


async def test_follow_filters_by_node_and_level(tmp_path: Path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    directory.create()
    nodes = {"kv-1": NodeState("kv"), "lock-1": NodeState("lock")}
    directory.save(ClusterState("127.0.0.1", 20_000, "small", "token", nodes))
    log = directory.log_path("kv-1")
    told = [record("info", "up"), record("error", "a\x1b[31m"), "Traceback", record("error", "other", "lock-1")]
    log.write_text("".join(f"{line}\n" for line in told))
    async with aclosing(follow_log(directory, "kv-1", "warning")) as lines:
        first, trace = await anext(lines)
        assert (first.level, trace) == ("error", LogLine("", "Traceback"))
        assert first.text.startswith("03:04:05.678 error")
        assert "\x1b" not in first.text
        with log.open("a") as file:
            file.write(f"{record('info', 'later')}\n{record('critical', 'late')}\n")
        assert [line.level for line in await anext(lines)] == ["critical"]
    for node, level in (("../kv-1", "info"), ("kv-1", "loud")):
        with pytest.raises(HttpError, match="there is no log"):
            await anext(follow_log(directory, node, level))
