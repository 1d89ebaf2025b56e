"""Tests API keys, from the CLI command to the file that the gateway reads."""

import json
from pathlib import Path

import pytest

from cluster.deployment.topology import Node, build_node_config
from orrery.main import main
from services.gateway.auth.api_keys import find_key, parse_keys


def test_add_list_and_delete_keys(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def run(*arguments: str) -> int:
        return main(["gateway", "keys", *arguments, "--data-dir", str(tmp_path)])

    assert run() == 0
    assert run("add", "ci", "--scope", "read", "--scope", "write", "--days", "30", "--json") == 0
    made = json.loads(capsys.readouterr().out)[0]
    assert run("add", "phone") == 0
    assert "orrery_phone_" in capsys.readouterr().out

    # A gateway of the cluster in that directory reads this file.
    node = Node.on_shared_host("gateway-1", "gateway", "127.0.0.1", 1000)
    section = build_node_config(node, [node], cluster="c", data_dir="", keys_file=str(tmp_path / "secrets/k"))[
        "gateway"
    ]
    assert isinstance(section, dict)
    file = Path(str(section["api_keys_file"]))
    assert made["key"] not in file.read_text()
    assert file.stat().st_mode & 0o077 == 0
    known = parse_keys(file.read_bytes())
    found = find_key(known, made["key"].encode())
    assert found is not None
    assert (found[0], found[1].scopes) == ("ci", ("read", "write"))
    assert found[1].expires is not None
    assert known["phone"].expires is None

    assert run("add", "ci") == 1
    assert "key ci already exists" in capsys.readouterr().err
    assert run("delete", "ci") == 0
    assert run("delete", "ci") == 1
    assert run() == 0
    listed = capsys.readouterr().out
    assert "phone" in listed
    assert "ci" not in listed


def test_invalid_arguments_are_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "keys"
    for arguments, code, told in (
        (["add"], 2, "needs a name"),
        (["list", "x"], 2, "takes no name"),
        (["add", "A_b"], 1, "is not a valid key name"),
        (["delete", "x"], 1, "key x does not exist"),
    ):
        assert main(["gateway", "keys", *arguments, "--file", str(file)]) == code
        assert told in capsys.readouterr().err
    file.write_text("[a]\nsha256 = 'x'\n")
    assert main(["gateway", "keys", "--file", str(file)]) == 1
    assert "cannot be read" in capsys.readouterr().err
