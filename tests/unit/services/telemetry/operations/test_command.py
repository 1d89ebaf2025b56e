import json

import pytest

from orrery.main import main
from plugin.errors import OperatorError
from services.telemetry.operations import command


def span(span_id, parent, name, service="web", kind="internal"):
    fields = {"service": service, "kind": kind, "start_ns": "0", "duration_ns": "1000000", "status": "unset"}
    return {"span_id": span_id, "parent_span_id": parent, "name": name, **fields}


def page(cursor, *bodies):
    fields = {"time_ns": "0", "service": "web", "severity": "", "attributes": {}, "trace_id": ""}
    return {"logs": [{"body": body, **fields} for body in bodies], "cursor": cursor, "warnings": []}


@pytest.fixture
def respond(monkeypatch):
    """Sets the service's responses, and returns the list of the requested targets."""

    def install(*responses):
        targets = []

        def request(service, data_dir, target):
            targets.append(target)
            if isinstance(response := responses[len(targets) - 1], BaseException):
                raise response
            return response

        monkeypatch.setattr("plugin.service_api.request_blocking", request)
        monkeypatch.setattr(command, "RETRY_INTERVAL_S", 0)
        return targets

    return install


def test_a_trace_shows_orphans_and_cycles_and_escapes_text(respond, capsys):
    spans = [span("a", "", "root"), span("b", "gone", "\x1b[2J\n"), span("c", "a", "child"), span("d", "d", "cycle")]
    respond({"spans": spans, "logs": [], "warnings": []})
    assert main(["telemetry", "traces", "1"]) == 0
    names = [line.partition("1.0 ms  ")[2] for line in capsys.readouterr().out.splitlines()]
    assert names == ["web: root", "  web: child", "web: \\x1b[2J\\n", "web: cycle"]


def test_a_trace_shows_both_spans_with_a_shared_id(respond, capsys):
    spans = [span("a", "", "root"), span("b", "a", "call", kind="client"), span("b", "a", "serve", "db", "server")]
    spans += [span("c", "b", "connect"), span("d", "b", "read", "disk")]
    respond({"spans": spans, "logs": [], "warnings": []})
    assert main(["telemetry", "traces", "1"]) == 0
    names = [line.partition("1.0 ms  ")[2] for line in capsys.readouterr().out.splitlines()]
    assert names == ["web: root", "  web: call", "    db: serve", "      disk: read", "    web: connect"]


def test_following_resumes_at_the_cursor_after_a_failure(respond, capsys):
    targets = respond(page("7", "a"), OperatorError("no node"), page("9", "\x9b2J"), KeyboardInterrupt())
    assert main(["telemetry", "logs", "-f", "--json", "--attribute", "k=v"]) == 0
    output = capsys.readouterr().out
    assert output.isascii()
    assert [json.loads(line)["body"] for line in output.splitlines()] == ["a", "\x9b2J"]
    assert [target.partition("&wait_ms")[0].partition("?")[2] for target in targets] == [
        "attributes=k%3Dv",
        *(f"attributes=k%3Dv&after={cursor}" for cursor in "779"),
    ]
