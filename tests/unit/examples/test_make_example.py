"""`make example` sets the example routes only for a cluster that has a gateway."""

import subprocess
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.parametrize(
    ("options", "has_routes"),
    [
        ("", True),
        ("--port-base 30000", True),
        ("--services all", True),
        ("--services registry,gateway", True),
        ("--services=gateway", True),
        ("--services registry", False),
        ("--services=kv,registry --profile small", False),
    ],
)
def test_routes_need_a_gateway(options: str, has_routes: bool, tmp_path: Path) -> None:
    command = ["make", "--dry-run", "example", "NAME=cart", f"UP={options}", f"ORRERY_DATA_DIR={tmp_path}"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    (line,) = (line for line in output.splitlines() if "orrery up" in line)
    assert ("gateway.routes_file" in line) == has_routes
