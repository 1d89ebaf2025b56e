"""Tests `orrery requests` against fake admin ports."""

import json
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from cluster.spec import CERTIFICATE_VARIABLES, TOKEN_VARIABLE
from cluster.users.tokens import CLUSTER_PREFIX
from orrery.main import main
from plugin.credentials import KEYS_FILE


@pytest.fixture
def command(kv, cache, monkeypatch):
    kv.token = cache.token = f"{CLUSTER_PREFIX}root"
    monkeypatch.setenv(TOKEN_VARIABLE, kv.token)
    for name in KEYS_FILE, *CERTIFICATE_VARIABLES:
        monkeypatch.delenv(name, raising=False)
    return ["requests", "--admin", f"127.0.0.1:{kv.port},127.0.0.1:{cache.port}"]


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [([], "abc"), (["--lines", "2"], "bc"), (["--errors"], "b"), (["ETCD"], "ac"), (["*:put:[ab]"], "ab")],
)
def test_recent_entries_are_filtered(kv, cache, command, capsys, arguments, expected):
    kv.log("a", age_s=3)
    kv.log("c", age_s=1)
    cache.log("b", age_s=2, outcome="failed")
    assert main([*command, "--json", *arguments]) == 0
    out, err = capsys.readouterr()
    assert "".join(json.loads(line)["resources"][0] for line in out.splitlines()) == expected
    assert "the request log is off;" in err


def test_the_end_of_a_stream_follows_its_messages(kv, command, capsys):
    kv.log("message", age_s=2, outcome="received")
    kv.log("end", age_s=3, outcome="cancelled")
    kv.entries[-1].ends_stream = True
    kv.entries[-1].duration_s = 2.0
    main(command)
    lines = capsys.readouterr().out.splitlines()
    assert [line.split()[-1] for line in lines] == ["message", "end"]


@pytest.mark.parametrize("arguments", [[], ["--json"]])
def test_names_cannot_control_the_terminal(kv, command, capsys, arguments):
    kv.log("\x1b[2J\x9b2J\u202e\n")
    main([*command, *arguments])
    assert capsys.readouterr().out.removesuffix("\n").isprintable()


def test_only_the_selected_nodes_record_in_the_background(kv, cache, command, capsys):
    main([*command, "redis", "--record", "10m", "--messages"])
    assert (kv.leases, cache.leases) == ({}, {"record": "messages"})
    assert capsys.readouterr().out == "The request log records for 10m on 1 node.\n"
    main([*command, "--record", "0"])
    assert not cache.leases


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["s4"], "no protocol matches 's4'; there are: etcd, redis"),
        (["etcd:Puts"], "did you mean Put?"),
        (["--record", "25h"], "up to 24h"),
        (["--lines", "-1"], "must not be negative"),
    ],
)
def test_invalid_arguments_are_usage_errors(command, capsys, arguments, message):
    assert main([*command, *arguments]) == 2
    assert message in capsys.readouterr().err


def test_the_command_fails_only_if_no_node_responds(kv, cache, command, capsys):
    kv.status = 404
    assert main(command) == 0
    assert "are missing: it runs a release without a request log" in capsys.readouterr().err
    cache.status = 403
    assert main(command) == 1


@contextmanager
def following(command):
    arguments = [sys.executable, "-m", "orrery.main", *command, "--follow"]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            assert process.stderr.readline().startswith("Recording on 2 nodes.")
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_prints_the_last_entries_and_ends_the_recording(kv, command, number):
    with following(command) as process:
        kv.log("last")
        process.send_signal(number)
        assert process.communicate(timeout=60)[0].endswith("etcd:Put last\n")
    assert (process.returncode, kv.leases) == (128 + number, {})


@pytest.mark.skipif(sys.platform != "linux", reason="other systems may report a closed pipe only at a write")
def test_a_closed_pipe_ends_the_recording_without_a_further_entry(kv, command):
    with following(command) as process:
        process.stdout.close()
        assert process.wait(60) == 0
    assert not kv.leases


@pytest.mark.parametrize(
    ("arguments", "is_incomplete"),
    [([], True), (["--lines=3"], True), (["--lines=2"], False), (["--lines=1", "--errors"], True)],
)
def test_a_warning_names_overwritten_entries_that_would_have_been_printed(
    kv, cache, command, capsys, arguments, is_incomplete
):
    cache.log("old", age_s=4)
    for age_s in (3, 2, 1):
        kv.log("a", age_s=age_s)
    kv.overwritten = 1
    assert main([*command, "--json", *arguments]) == 0
    assert ("overwrote 1 requests" in capsys.readouterr().err) == is_incomplete
