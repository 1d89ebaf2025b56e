"""Help, version, completion, `config check`, and the output of `up`."""

import json
import os
import pty
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from orrery.main import GROUPS, command_parser, main
from tests.unit.free_ports import AUTO_PORT_RANGE, OWN_CLUSTER_PORTS


def test_version_option(capsys):
    assert main(["--version"]) == main(["version"]) == 0
    first, second = capsys.readouterr().out.splitlines()
    assert first == second
    assert first.startswith("orrery 0.")


def test_help_lists_every_command_once_under_a_heading(capsys):
    text = command_parser().format_help()
    main(["__complete", ""])
    for command in capsys.readouterr().out.split():
        assert text.count(f"\n  {command} ") == 1
    assert all(f"\n{title}:\n" in text for title in GROUPS)


@pytest.mark.parametrize(
    ("words", "advice"),
    [
        (["statsu"], "did you mean `orrery status`?"),
        (["help", "faults"], "did you mean `orrery fault`?"),
        (["fault", "remvoe", "1"], "did you mean `orrery fault remove`?"),
        (["xyzzy"], "`orrery --help` lists the commands"),
        (["up", "--detatch"], "orrery up: there is no option '--detatch'; did you mean `--detach`?"),
        (["fault", "add", "redis:GET error", "--propability=0.5"], "did you mean `--probability`?"),
    ],
)
def test_a_mistyped_command_gets_one_suggestion(capsys, words, advice):
    with pytest.raises(SystemExit, match="2"):
        main(words)
    (line,) = capsys.readouterr().err.splitlines()
    assert line.endswith(advice)


@pytest.mark.parametrize("argument", ["--xyzzy", "kv"])
def test_an_unknown_argument_gets_the_usage_of_its_command(capsys, argument):
    with pytest.raises(SystemExit, match="2"):
        main(["up", argument])
    error = capsys.readouterr().err
    assert "--services" in error
    assert error.endswith(f"orrery up: error: unrecognized arguments: {argument}\n")


@pytest.mark.parametrize("words", [[], ["up"], ["run"], ["fault", "add"]], ids=" ".join)
def test_help_command_equals_the_help_option(capsys, words):
    with pytest.raises(SystemExit, match="0"):
        main([*words, "--help"])
    expected = capsys.readouterr().out
    assert main(["help", *words]) == 0
    assert capsys.readouterr().out == expected


def test_ls_and_tail_are_synonyms():
    parse = command_parser().parse_args
    assert parse(["fault", "ls"]) == parse(["fault", "list"])
    assert parse(["logs", "--tail", "3"]) == parse(["logs", "--lines", "3"])


def test_console_and_status_show_the_address_of_the_console(cluster, capsys, monkeypatch):
    assert cluster.run("console") == 2
    assert "run `orrery up`" in capsys.readouterr().err
    assert cluster.up() == 0
    summary = capsys.readouterr().out
    assert cluster.run("console") == 0
    url = capsys.readouterr().out
    assert f"Console: {url}" in summary
    assert cluster.run("console", "--insecure") == 2
    assert cluster.run("status") == 0
    assert "Console" not in capsys.readouterr().out
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert cluster.run("status") == 0
    address, _, _ = url.partition("#")
    assert f"Console: {address} " in capsys.readouterr().out


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["res"], {"reset", "resume", "restart", "restore"}),
        (["up", "--pr"], {"--profile"}),
        (["up", "--profile", "s"], {"small", "standard"}),
        (["up", "--services", "kv,ca"], {"kv,cache"}),
        (["up", "--port-base", ""], {"auto"}),
        (["gateway", "keys", "--sc"], {"--scope"}),
        (["config", "c"], {"cache", "check"}),
        (["serve", "kv", "--config", ""], set()),
    ],
)
def test_completion(capsys, words, expected):
    assert main(["__complete", *words]) == 0
    assert set(capsys.readouterr().out.split()) == expected


def test_bash_completes_the_nodes_of_the_cluster(cluster):
    assert cluster.up() == 0
    orrery = shlex.quote(str(Path(sys.executable).with_name("orrery")))
    script = f"""eval "$({orrery} completion bash)"
COMP_WORDS=(orrery kill --data-dir {cluster.directory.root} k); COMP_CWORD=4; _orrery {orrery}; echo "${{COMPREPLY[@]}}"
"""
    assert subprocess.run(["bash", "-c", script], capture_output=True, text=True).stdout == "kv kv-1 kv-2 kv-3\n"


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b'[kv]\nengine = "lsm"\n', ""),
        (b'node = "lock-2"\n', ""),
        (b'[kv]\nengin = "lsm"\n', "kv.engin"),
        (b"[kv]\ntick_ms = 900\n", "at least five times"),
        (b"[kv\n", "node.toml"),
        (b"\xff", "node.toml"),
        (b"", "no section for a service"),
        (b'[[routes]]\npath = "/"\n', "orrery gateway check"),
        (None, "cannot read"),
    ],
)
def test_config_check(tmp_path, capsys, content, message):
    file = tmp_path / "node.toml"
    if content is not None:
        file.write_bytes(content)
    assert main(["config", "check", str(file)]) == bool(message)
    error = capsys.readouterr().err
    assert message in error
    assert error.count("\n") == bool(message)
    assert main(["config", "check", str(file), "--json"]) == bool(message)
    assert json.loads(capsys.readouterr().out)["valid"] is not bool(message)


def test_up_prints_at_most_30_lines_with_an_example_for_every_service(cluster, capsys):
    assert cluster.up("--services", "all") == 0
    output = capsys.readouterr().out
    assert len(output.splitlines()) < 30
    for program in ("etcdctl", "kcat", "aws s3", "redis-cli", "/v1/lock/", "/v1/catalog/", "/v1/registry/"):
        assert program in output
    assert cluster.run("logs", "kv-2", "lock,cache-3", "--lines", "1") == 0
    nodes = {line.split()[0] for line in capsys.readouterr().out.splitlines()}
    assert nodes == {"kv-2", "lock-1", "lock-2", "cache-3"}


def test_a_terminal_gets_live_progress_that_is_erased(cluster):
    command = [sys.executable, Path(__file__).with_name("run_with_fakes.py"), "up", "--detach", "--services", "kv"]
    command += ["--data-dir", cluster.directory.root, "--port-base", str(cluster.base)]
    reader, writer = pty.openpty()
    with open(reader, "rb", buffering=0) as screen:
        subprocess.run(command, stdout=writer, env=os.environ | {"TERM": "xterm", "NO_COLOR": "1"}, check=True)
        output = b""
        while b" down " not in output:
            output += screen.read(65536)
        os.close(writer)
    progress, _, final = output.decode().rpartition("\x1b[K\r")
    assert "0 of 3 nodes are ready" in progress
    assert "3 of 3 nodes are ready" in progress
    assert "\n" not in progress
    assert final.startswith("The cluster in")


def test_an_automatic_port_base_is_kept_and_env_has_a_json_form(cluster, capsys, monkeypatch):
    monkeypatch.setenv("ORRERY_PORT_RANGE", AUTO_PORT_RANGE)
    arguments = ("--detach", "--services", "kv", "--profile", "small", "--port-base", "auto")
    assert cluster.run("up", *arguments) == 0
    base = cluster.directory.require_state().port_base
    assert base in OWN_CLUSTER_PORTS[::1000]
    assert cluster.run("up", *arguments) == 0
    capsys.readouterr()
    assert cluster.run("env", "--json") == 0
    assert json.loads(capsys.readouterr().out)["ETCDCTL_ENDPOINTS"] == f"http://127.0.0.1:{base}"


def test_a_file_that_cannot_be_written_is_reported_in_one_line(cluster, capsys, monkeypatch):
    def read_only(directory):
        raise OSError(30, "Read-only file system", str(directory.lock_file))

    assert cluster.up("--profile", "small") == 0
    monkeypatch.setattr("plugin.local.state.ClusterDirectory.locked", read_only)
    assert cluster.run("down") == 1
    assert capsys.readouterr().err == f"orrery: cannot use {cluster.directory.lock_file}: Read-only file system\n"


def test_env_replaces_the_endpoint_of_another_store(cluster, capsys, monkeypatch):
    assert cluster.up("--services", "objects", "--profile", "small") == 0
    capsys.readouterr()
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:1")
    assert cluster.run("env", "--json") == 0
    variables = json.loads(capsys.readouterr().out)
    assert variables["AWS_ENDPOINT_URL_S3"] == variables["AWS_ENDPOINT_URL"]
