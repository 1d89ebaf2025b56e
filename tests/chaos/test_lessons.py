"""The solutions of the lessons `raft` and `lsm` together serve etcdctl, and pass `orrery chaos kv`."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conformance.clusters import etcdctl_skip_reason

ORRERY = Path(sys.executable).with_name("orrery")
KILL_THE_LEADER = """
for i in $(seq 30); do etcdctl put key-$i value-$i; done
orrery kill kv
etcdctl --command-timeout 30s put after kill
"""

pytestmark = pytest.mark.rotating


@pytest.mark.timeout(400)
def test_raft_and_lsm_solutions_survive_faults(tmp_path: Path) -> None:
    if reason := etcdctl_skip_reason():
        pytest.skip(reason)
    for lesson in ("raft", "lsm"):
        subprocess.run([ORRERY, "learn", "start", lesson, "--solution"], cwd=tmp_path, check=True)
    environment = os.environ | {"PATH": f"{ORRERY.parent}{os.pathsep}{os.environ['PATH']}"}

    with subprocess.Popen([ORRERY, "learn", "serve"], cwd=tmp_path, stdout=subprocess.PIPE, text=True) as serve:
        try:
            export = next(line for line in serve.stdout if "export ORRERY_DATA_DIR=" in line)

            def run(commands: str) -> str:
                script = f'{export}eval "$(orrery env)"\n{commands}'
                return subprocess.check_output(["bash", "-euc", script], cwd=tmp_path, env=environment, text=True)

            run(KILL_THE_LEADER)
            values = run("etcdctl get --prefix key- --print-value-only").split()
            assert sorted(values) == sorted(f"value-{number}" for number in range(1, 31))
            run("orrery start kv")
            assert json.loads(run("orrery chaos kv --duration 30 --json"))["verdict"] == "yes"
            logs = run("orrery logs kv")
            assert "raft.py" in logs
            assert "manifest" in logs
        finally:
            serve.terminate()
