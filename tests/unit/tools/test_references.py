"""The lint rule for backquoted file paths."""

from pathlib import Path

import pytest

from tools.references import main

FILES = ("services/kv/spec.py", "services/kv/mvcc/key_store.py", "deploy/alerts.yml", "cluster/pb/kv_pb2.py")


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for file in map(Path, FILES):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()


@pytest.mark.parametrize(
    "text",
    [
        "`services/kv/spec.py`, `mvcc/key_store.py`, `key_store.py` and `../kv/spec.py`",
        "`README.md` and `deploy/alerts.yml`",
        "`services/NAME/spec.py` and `services/*/spec.py`",
        "`state.json`, `config/NODE.toml`, `/tmp/app.py` and `build/report.json`",
        "`.py`, `msgspec.json`, `orrery/ids/` and `python app.py`",
        "`services/seats/main.py` and `cluster/pb/lock_pb2.py`",
        "missing.py",
    ],
)
def test_existing_files_and_other_text_are_accepted(text, capsys):
    Path("README.md").write_text(text)
    assert (main(), capsys.readouterr().out) == (0, "")


@pytest.mark.parametrize(
    "path", ["store.py", "lock/spec.py", "services/NAME/main.py", "deploy/rules.yml", "docs/guide.md", "GUIDE.md"]
)
def test_a_missing_file_is_reported_with_its_line(path, capsys):
    Path("README.md").write_text(f"# Title\n\nSee `{path}`.\n")
    assert main() == 1
    assert capsys.readouterr().out.startswith(f"README.md:3: there is no file {path}:")


def test_only_the_docstrings_of_source_files_are_checked(capsys):
    source = '"""Summary.\n\nSee `first.py`.\n"""\n\nTEXT = "`string.py`"\n"""See `second.py`."""\n'
    Path("services/kv/spec.py").write_text(source)
    Path("cluster/pb/kv_pb2.py").write_text(source)
    assert main() == 1
    locations = [line.partition(": correct")[0] for line in capsys.readouterr().out.splitlines()]
    assert locations == [
        "services/kv/spec.py:3: there is no file first.py",
        "services/kv/spec.py:7: there is no file second.py",
    ]
