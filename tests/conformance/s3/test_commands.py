"""Command-line S3 clients: the AWS CLI, s3cmd and restic."""

import os
import random
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.conformance.clients import PYTHON, clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.s3.conftest import Variables, env_variables

COMMAND_S_MAX = 60
MULTIPART_BYTES = 20 << 20
"""Size that triggers a multipart upload: above 8 MiB for the AWS CLI, and above 15 MiB for s3cmd."""

Run = Callable[..., str]


def runner(program: str, *options: str, **environment: str) -> Run:
    """Returns a function that runs `program` and returns its output."""

    def run(*arguments: str | Path, fails: bool = False) -> str:
        done = subprocess.run(
            [program, *options, *map(str, arguments)],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
            env={**os.environ, **environment},
        )
        assert (done.returncode != 0) == fails, f"{arguments}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stderr if fails else done.stdout

    return run


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Files to upload: small ones, ones with unusual names, and one that needs a multipart upload."""
    made = tmp_path / "source"
    (made / "sub").mkdir(parents=True)
    for number in range(5):
        (made / "sub" / f"{number}.txt").write_text(f"file {number}\n")
    (made / "with space + é").write_text("strange\n")
    (made / "empty").touch()
    (made / "large").write_bytes(random.Random(1).randbytes(MULTIPART_BYTES))
    return made


def contents(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.rotating
def test_aws_cli_with_tls(secure_objects: Variables, folder: Path, tmp_path: Path) -> None:
    aws = runner(str(PYTHON.with_name("aws")), **secure_objects)
    aws("s3", "mb", "s3://aws-cli")
    aws("s3", "sync", folder, "s3://aws-cli")
    aws("s3", "sync", "s3://aws-cli", tmp_path / "back")
    assert contents(tmp_path / "back") == contents(folder)


def test_aws_cli(objects: Variables, folder: Path, tmp_path: Path) -> None:
    aws = runner(str(PYTHON.with_name("aws")), **objects)
    bucket = "s3://aws-cli"
    aws("s3", "mb", bucket)
    aws("s3", "sync", folder, f"{bucket}/dir")
    assert aws("s3", "sync", folder, f"{bucket}/dir") == "", "the second time there is nothing to do"
    assert aws("s3", "ls", f"{bucket}/dir/").split()[:2] == ["PRE", "sub/"]
    assert "Total Objects: 8" in aws("s3", "ls", "--recursive", "--summarize", bucket)
    aws("s3", "cp", "--recursive", f"{bucket}/dir", f"{bucket}/copied")
    aws("s3", "mv", f"{bucket}/copied/large", f"{bucket}/copied/larger")
    aws("s3", "sync", f"{bucket}/copied", tmp_path / "back")
    (tmp_path / "back" / "larger").rename(tmp_path / "back" / "large")
    assert contents(tmp_path / "back") == contents(folder)
    asked = ("--bucket", "aws-cli", "--key", "dir/sub/3.txt", "--range", "bytes=0-3", tmp_path / "range")
    assert '"ContentRange": "bytes 0-3/7"' in aws("s3api", "get-object", *asked)
    assert (tmp_path / "range").read_text() == "file"
    assert "BucketNotEmpty" in aws("s3", "rb", bucket, fails=True)
    aws("s3", "rb", "--force", bucket)
    assert "aws-cli" not in aws("s3", "ls")


def test_s3cmd(objects: Variables, folder: Path, tmp_path: Path) -> None:
    address = urlsplit(objects["AWS_ENDPOINT_URL"]).netloc
    options = (f"--host={address}", f"--host-bucket={address}", "--no-ssl", "--no-progress", "--config=/dev/null")
    s3cmd = runner(str(PYTHON.with_name("s3cmd")), *options, **objects)
    bucket = "s3://s3cmd"
    s3cmd("mb", bucket)
    s3cmd("sync", f"{folder}/", f"{bucket}/dir/")
    assert len(s3cmd("ls", "--recursive", bucket).splitlines()) == 8
    s3cmd("cp", f"{bucket}/dir/large", f"{bucket}/dir/larger")
    s3cmd("setacl", "--acl-public", f"{bucket}/dir/empty")
    assert "MD5 sum" in s3cmd("info", f"{bucket}/dir/sub/1.txt")
    s3cmd("del", f"{bucket}/dir/large")
    (tmp_path / "back").mkdir()
    s3cmd("sync", f"{bucket}/dir/", f"{tmp_path}/back/")
    (tmp_path / "back" / "larger").rename(tmp_path / "back" / "large")
    assert contents(tmp_path / "back") == contents(folder)
    s3cmd("rb", "--recursive", "--force", bucket)


@pytest.mark.rotating
def test_restic_restores_after_drive_loss(folder: Path, tmp_path: Path) -> None:
    if shutil.which("restic") is None:
        pytest.skip("restic not found: apt-get install restic")
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(tmp_path / "objects", services="objects")
    try:
        known = env_variables(cluster)
        secrets = {"RESTIC_PASSWORD": "secret", "RESTIC_CACHE_DIR": str(tmp_path / "cache")}
        restic = runner("restic", "--repo", f"s3:{known['AWS_ENDPOINT_URL']}/restic", **known, **secrets)
        restic("init")
        restic("backup", folder)
        shutil.rmtree(cluster.data_folder("objects-1") / "drives" / "0")
        (folder / "later").write_text("written with a drive less\n")
        restic("backup", folder)
        restic("check", "--read-data")
        restic("restore", "latest", "--target", tmp_path / "back")
        assert contents(tmp_path / "back" / folder.relative_to("/")) == contents(folder)
        assert "2 snapshots" in restic("snapshots")
    finally:
        cluster.close()
