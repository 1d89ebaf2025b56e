"""`orrery objects mirror` between a cluster and MinIO, covering MinIO's listings, multipart uploads and errors."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from cluster.clients.objects import Credentials, S3Client
from net.http import HttpClient, parse_url
from net.s3.client.bucket import open_bucket
from net.s3.client.config import config_from_variables
from runtime.real import EventLoopNet, SystemClock
from tests.conformance.s3.conftest import Variables
from tests.conformance.s3.minio_server import Minio, minio

LARGE = random.Random(1).randbytes(20 << 20)


def mirror(variables: Variables, key: str, source: str, target: str) -> dict[str, int]:
    """Runs the mirror command and returns the totals from its last line."""
    command = [sys.executable, "-m", "orrery.main", "objects", "mirror", source, target, "--json"]
    environment = {**os.environ, **variables, "ORRERY_SOURCE_KEY": key, "ORRERY_TARGET_KEY": key}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    totals: dict[str, int] = json.loads(done.stdout.splitlines()[-1])
    return totals


async def sizes(variables: Variables, bucket: str) -> dict[str, int]:
    with open_bucket(config_from_variables(variables), bucket, jobs=1) as client:
        return {each.key: each.size async for each in client.list_objects()}


async def test_bucket_mirrors_to_minio_and_back(objects: Variables, tmp_path: Path) -> None:
    if minio() is None:
        pytest.skip("minio is not on this machine")
    other = Minio(tmp_path / "minio")
    http = HttpClient(EventLoopNet())
    try:
        key = other.credentials
        own = Credentials(objects["AWS_ACCESS_KEY_ID"], objects["AWS_SECRET_ACCESS_KEY"])
        ours = S3Client(http, parse_url(objects["AWS_ENDPOINT_URL"]), own, SystemClock())
        theirs = S3Client(http, parse_url(other.urls[0]), key, SystemClock())
        for s3, bucket in ((ours, "mirrored"), (ours, "mirrored-back"), (theirs, "mirrored")):
            await s3("PUT", bucket)
        for name in ("a b/ü+&%.txt", "a-", "a/b"):  # MinIO would not list `a/b` if `a` existed.
            await ours("PUT", "mirrored", name, headers={"x-amz-meta-of": "ann", "x-amz-tagging": "k=v"}, body=b"hello")
        await ours("PUT", "mirrored", "whole", body=LARGE)
        with open_bucket(config_from_variables(objects), "mirrored", jobs=1) as client:
            upload = await client.create_upload("parts", {})
            parts = enumerate((LARGE[: 8 << 20], b"end"), 1)
            await client.complete_upload(
                "parts", upload, {n: await client.upload_part("parts", upload, n, data) for n, data in parts}
            )

        there = f"{other.urls[0]}/mirrored/copy"
        secret = f"{key.id}:{key.secret}"
        for source, target in (("s3://mirrored", there), (there, "s3://mirrored-back")):
            assert mirror(objects, secret, source, target)["copied"] == 5
            assert mirror(objects, secret, source, target)["unchanged"] == 5
        assert mirror(objects, secret, "s3://mirrored-back", "s3://mirrored")["unchanged"] == 5

        assert await sizes(objects, "mirrored-back") == await sizes(objects, "mirrored")
        got = await ours("GET", "mirrored-back", "a b/ü+&%.txt")
        assert (got.headers.get("x-amz-meta-of"), got.headers.get("x-amz-tagging-count")) == ("ann", "1")
        assert bytes((await ours("GET", "mirrored-back", "whole", bytes_max=len(LARGE))).body) == LARGE
    finally:
        http.close()
        other.close()
