"""Runs the thumbnail example, which uses S3, SQS and the scheduler at the gateway's AWS endpoint."""

import json
import os
import subprocess
from contextlib import closing
from pathlib import Path

import pytest

from tests.conformance.clients import ROOT
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.programs.test_programs import PYTHON

pytestmark = [
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(orrery_skip_reason()) or not PYTHON.exists(), reason="run `make programs`"),
]


def test_uploads_get_thumbnails_and_a_schedule_deletes_them(tmp_path: Path) -> None:
    services = "objects,scheduler,gateway,registry"
    options = ("--profile", "small")
    with closing(OrreryCluster(tmp_path, services=services, options=options)) as cluster:
        variables = json.loads(cluster.command("env", "--json"))
        session = subprocess.run(
            [str(PYTHON), "-m", "tests.programs.thumbnails_session"],
            cwd=ROOT,
            env={"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true", **variables},
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )
        assert session.returncode == 0, session.stderr + cluster.logs()
    assert '{"caller": "arn:aws:iam::000000000000:root"}' in session.stdout
