"""`orrery requests --summary`, and the file that it reads."""

import json
import random

import msgspec
import pytest

from cluster.pipeline.log_entry import LogEntry, LoggedStatement
from orrery.main import main
from orrery.requests.saved_log import LINE_BYTES_MAX, LogSaver, read_saved_log
from orrery.requests.summary import summarize, to_executions
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory
from runtime.real.shared_log import SharedLog
from tests.unit.mutations import INSERTIONS

COMPLETE = b'{"is_complete":true}\n'


def entries(names, *, step_s=0.01, trace_id="", **fields):
    """Returns one request for each name, each taking 1 ms. `W` is a write. With a trace ID, they are statements."""
    result = []
    for index, name in enumerate(names):
        entry = LogEntry(
            **dict.fromkeys(("node", "connection", "user", "code", "denial", "message", "trace_id"), ""),
            time=index * step_s,
            protocol="p",
            operation="Get",
            access="write" if name == "W" else "read",
            resources=[name],
            has_more_resources=False,
            outcome="ok",
            status=0,
            duration_s=0.001,
            statement=LoggedStatement(name, name, trace_id) if trace_id else msgspec.UNSET,
            **fields,
        )
        result.append(entry)
    return result


def summary_of(requests, **options):
    return summarize(to_executions(requests, lambda _: True), **options)


def name_of(group):
    return group.request.removeprefix("p:Get ")


def encode(requests):
    return msgspec.json.Encoder().encode_lines(requests)


@pytest.mark.parametrize(
    ("requests", "expected"),
    [
        (entries("Laaaaa"), {"a": (5, "p:Get L")}),
        (entries(("SL" + "ab" * 6) * 5), {"a": (6, "p:Get L"), "b": (6, "p:Get L")}),
        (entries("aLaaaaa"), {"a": (5, "p:Get L")}),
        (entries("aLaaaa"), {}),
        (entries("Laaaa"), {}),
        (entries("aaaaaa"), {}),
        (entries("SLa" * 6), {}),
        (entries("LaaaWaaa"), {}),
        (entries("Laaaaa", step_s=0.0001), {}),  # A pipeline.
        (entries("Laaaaa", is_poll=True), {}),
        (entries("LaaaWaaa", trace_id="1"), {"a": (6, "L")}),
        (entries("Laaa", trace_id="1") + entries("Laaa", trace_id="2"), {}),
    ],
)
def test_n_plus_one(requests, expected):
    loops = {name_of(group): group.n_plus_one for group in summary_of(requests).groups if group.n_plus_one}
    assert {text: (loop.repetitions, loop.source) for text, loop in loops.items()} == expected


def test_keys_are_grouped_by_pattern():
    names = ["cart:7:items", "cart:x8y:items", "orders", *(f"user/{name}" for name in "abcde"), "flag:a", "flag:b"]
    counts = {name_of(group): group.count for group in summary_of(entries(names)).groups}
    assert counts == {"user/*": 5, "cart:*:items": 2, "orders": 1, "flag:a": 1, "flag:b": 1}


def test_addresses_and_random_tokens_are_hidden():
    names = ["reset:ann.lee@example.test:sent", "session:kqzhwpxmvbnrtyu", "healthchecks:subscriptions"]
    shown = {name_of(group) for group in summary_of(entries(names)).groups}
    assert shown == {"reset:*:sent", "session:*", "healthchecks:subscriptions"}


def test_the_statements_of_one_query_share_its_time():
    requests = entries("abcde", step_s=0, trace_id="1")
    requests[-1].time = 0.001
    summary = summary_of(requests)
    assert {group.request: group.total_s for group in summary.groups} == dict.fromkeys("abcd", 0.00025) | {"e": 0.001}
    assert summary.traces[0].total_s == 0.002


def test_polling_is_excluded():
    irregular = entries("ccccc")
    for index, entry in enumerate(irregular):
        entry.time = 2.0**index
    summary = summary_of(entries("aaaaa", step_s=1) + entries("b", is_poll=True) + irregular, excludes_polling=True)
    assert [name_of(group) for group in summary.groups] == ["c"]
    assert summary.excluded_polls == 6


def test_the_command_shows_a_filtered_loop_and_its_trace_as_text(tmp_path, capsys):
    file = tmp_path / "log"
    file.write_bytes(encode(entries(["L\x1b", *"aaaaa"], trace_id="1")) + COMPLETE)
    command = ["requests", "--summary", "--file", str(file), "p:*:a"]
    assert main([*command, "--lines", "0"]) == 0
    out, err = capsys.readouterr()
    assert err == ""
    lines = [" ".join(line.split()) for line in out.splitlines()]
    assert lines[1:3] == ["5 5.0 ms 1.0 ms N+1 a", "5 times after L\\x1b"]
    assert "5 5.0 ms 1.0 ms 1 5 times a" in lines
    assert main([*command, "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["groups"][0]["n_plus_one"]["trace_id"] == "1"


def test_a_failed_write_makes_the_saved_log_incomplete(tmp_path, capsys):
    directory = ClusterDirectory(str(tmp_path))
    directory.requests_file.parent.mkdir()
    directory.requests_file.write_bytes(encode(entries("a")))
    saver = LogSaver(str(tmp_path / "log"))
    log = SharedLog(str(directory.requests_file))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("os.write", lambda *_: 0)
        log.append(b"{}")
    saver.save(directory)
    assert "is incomplete" in capsys.readouterr().err
    assert list(read_saved_log(str(tmp_path / "log"))) == entries("a")
    assert "is incomplete" in capsys.readouterr().err


@pytest.mark.parametrize("content", [b"text\n", b" " * LINE_BYTES_MAX], ids=["text", "long line"])
def test_another_file_is_rejected(tmp_path, content):
    (tmp_path / "log").write_bytes(content)
    with pytest.raises(OperatorError, match="is not a request log"):
        list(read_saved_log(str(tmp_path / "log")))


def test_a_damaged_file_is_summarized_with_a_warning(tmp_path, capsys):
    generator = random.Random(0)
    file = tmp_path / "log"
    valid = encode(entries("Laaaaa", trace_id="1")) + COMPLETE
    for _ in range(200):
        start = generator.randrange(len(valid))
        end = start + generator.choice([0, 1, 8])
        file.write_bytes(valid[:start] + generator.choice(INSERTIONS) + valid[end:])
        read = list(read_saved_log(str(file)))
        summary_of(read)
        assert "incomplete" in capsys.readouterr().err or len(read) == 6
