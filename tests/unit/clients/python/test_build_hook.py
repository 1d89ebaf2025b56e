"""The built client package works without the rest of the repository."""

import importlib.util
import os
import subprocess
import sys
from pathlib import Path

import pytest

FOLDER = Path(__file__).parents[4] / "clients" / "python"
PROGRAM = """
import sys
sys.path = [sys.argv[1], *(path for path in sys.path if "/lib/python" in path)]
import orrery_client
from orrery_client import Kv, Unavailable
assert orrery_client.__file__.startswith(sys.argv[1])
assert Unavailable.__module__ == "orrery_client.errors"
from google.protobuf.descriptor_pool import Default
try:
    Default().FindFileByName("etcd/etcdserverpb/rpc.proto")
except KeyError:
    print(*sorted({name.partition(".")[0] for name in sys.modules} & {"cluster", "runtime", "structures", "services"}))
"""


@pytest.mark.slow
def test_built_package_is_self_contained(tmp_path: Path) -> None:
    spec = importlib.util.spec_from_file_location("build_hook", FOLDER / "build_hook.py")
    assert spec is not None
    assert spec.loader is not None
    hook = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(hook)
    hook.assemble(FOLDER.parents[1], FOLDER / "orrery_client", tmp_path / "orrery_client")
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, str(tmp_path)],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (0, "\n"), done.stderr


def test_package_imports_without_server_dependencies() -> None:
    program = "import sys; sys.modules['prometheus_client'] = sys.modules['uvloop'] = None; import orrery_client"
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[4] / "clients" / "python")}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
