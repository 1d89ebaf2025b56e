import json
from pathlib import Path

import pytest

from cluster.clients.objects import S3Client
from orrery.main import main
from tests.unit.services.objects.operations.conftest import run


@pytest.mark.slow
async def test_a_user_gets_a_key_that_works(
    s3: S3Client, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    assert await run("users", "add", "carl") == 0
    assert await run("keys", "add", "carl", "--json") == 0
    made = json.loads(capsys.readouterr().out.splitlines()[-1])[0]
    assert await run("keys") == 0
    assert made["id"] in capsys.readouterr().out
    with monkeypatch.context() as carl:
        carl.setenv("AWS_ACCESS_KEY_ID", made["id"])
        carl.setenv("AWS_SECRET_ACCESS_KEY", made["secret"])
        assert await run("users") == 1, "only the root user manages users"
        assert "AccessDenied" in capsys.readouterr().err
    assert await run("users", "delete", "carl") == 1
    assert "must delete access keys first" in capsys.readouterr().err
    assert await run("keys", "delete", made["id"]) == 0
    assert await run("users", "delete", "carl") == 0
    assert await run("users", "--json") == 0
    assert "carl" not in capsys.readouterr().out


async def test_invalid_arguments_are_reported(s3: S3Client, capsys: pytest.CaptureFixture[str]) -> None:
    assert await run("users", "add") == 2
    assert await run("keys", "delete", "AKNONE") == 1
    assert "access key AKNONE does not exist" in capsys.readouterr().err


def test_missing_cluster_is_reported(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("AWS_ENDPOINT_URL", raising=False)
    for arguments in (["users"], ["mirror", "s3://a", "s3://b"]):
        assert main(["objects", *arguments, "--data-dir", str(tmp_path)]) == 1
        assert "there is no cluster" in capsys.readouterr().err
