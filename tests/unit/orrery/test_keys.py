"""The key file holds one key, and is created once and atomically."""

import base64
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from orrery.main import main
from orrery.supervision.keys import KEY_BYTES, create_key_file
from plugin.errors import OperatorError


def keys_in(path: Path) -> list[bytes]:
    return [base64.b64decode(line, validate=True) for line in path.read_text().splitlines() if line[0] != "#"]


def test_key_file_is_created_once(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "secrets" / "membership.keys"
    assert main(["make-key", str(path)]) == 0
    (key,) = keys_in(path)
    assert len(key) == KEY_BYTES
    assert main(["make-key", str(path)]) == 0
    assert keys_in(path) == [key]
    assert capsys.readouterr().out == f"created {path}\n{path} already exists\n"
    assert [entry.name for entry in path.parent.iterdir()] == ["membership.keys"]


def test_secret_file_contains_only_the_key(tmp_path: Path) -> None:
    keys = tmp_path / "membership.keys"
    secret = tmp_path / "objects.root_secret_key"
    assert main(["make-key", str(keys), str(secret)]) == 0
    assert len(base64.b64decode(secret.read_text().strip(), validate=True)) == KEY_BYTES
    assert secret.stat().st_mode & 0o777 == 0o600


def test_concurrent_creation_makes_one_key(tmp_path: Path) -> None:
    path = tmp_path / "membership.keys"
    with ThreadPoolExecutor(8) as pool:
        made = list(pool.map(lambda _: create_key_file(path), range(8)))
    assert made.count(True) == 1
    assert len(keys_in(path)) == 1
    assert [entry.name for entry in tmp_path.iterdir()] == ["membership.keys"]


def test_unwritable_path_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(OperatorError, match="cannot create the key file"):
        create_key_file(tmp_path / "file" / "membership.keys")
    assert main(["make-key", str(tmp_path / "file" / "membership.keys")]) == 1
    assert "cannot create the key file" in capsys.readouterr().err
