"""Runs the pipeline's examples in docs/adding-a-service.md."""

import re
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace

from cluster.users.records import Grant
from net.http import Headers, Request
from runtime.real import SystemClock
from tests.unit.cluster.pipeline.standalone import Recorder, pipeline_with_users
from tests.unit.cluster.users.local_users import LocalUsers

PAGE = Path(__file__).parents[4] / "docs" / "adding-a-service.md"


def run_example(heading):
    """Returns the example's names, a recorder of its requests, and the token and principal of a limited user."""
    users = LocalUsers("lock", SystemClock())
    users.set_user("ann", Grant("lock", ("read", "write")).for_prefix(b"m"))
    token = users.commit(lambda change: change.add_token("ann"))[1]
    names = {"process": SimpleNamespace(pipeline=pipeline_with_users(users))}
    exec(dedent(re.search(rf"### {heading}\n((?:\n|    .*\n)+)", PAGE.read_text())[1]), names)
    return names, Recorder(names["process"].pipeline), token, users.access.find_token(token)


async def test_rest_example():
    names, recorder, token, _ = run_example("A REST API")
    headers = Headers([("authorization", f"Bearer {token}")])
    for method, path, body in ("GET", "/plans/main", b""), ("GET", "/plans/m2", b""), ("POST", "/swaps", b"main other"):
        await names["api"](Request(method, path, headers, body, "1.1"))
    assert recorder.summary() == [
        ("GetPlan", ["main"], "ok", ""),
        ("GetPlan", ["m2"], "rejected", ""),
        ("SwapPlans", ["main", "other"], "denied", ""),
    ]


def test_custom_protocol_example():
    names, recorder, _, principal = run_example("Another protocol")
    assert [names["handle"]({"seat": seat}, "", principal) for seat in ("m1", "z1")] == [b"+OK", b"-NOPERM"]
    assert recorder.summary() == [("ASSIGN", ["m1"], "ok", ""), ("ASSIGN", ["z1"], "denied", "NOPERM")]
