"""Every Autobahn WebSocket case (run by kosoku) that a server passes directly also passes through the gateway."""

import json
import socket
import subprocess
from pathlib import Path

import pytest

from tests.conformance.clients import PYTHON, ROOT, clients_skip_reason, python_session
from tests.conformance.clusters import wait_for
from tests.conformance.proxy.standalone_gateway import ROUTES, standalone_gateway
from tests.unit.free_ports import free_port

EXCLUDED_CASES = ("9.*", "12.*", "13.*")
"""Slow cases, with thousands of large or compressed messages. `INCLUDED_CASES` still runs one of each kind."""
INCLUDED_CASES = ("9.1.3", "12.1.1")

pytestmark = pytest.mark.rotating


def failures(address: str, folder: Path) -> dict[str, str]:
    """Runs the cases against `address`, and returns the outcome of each failed case."""
    kosoku = [str(PYTHON.parent / "kosoku"), "-p", "8", address]
    excluded = [part for pattern in EXCLUDED_CASES for part in ("-x", pattern)]
    included = [part for case in INCLUDED_CASES for part in ("-i", case)]
    found: dict[str, str] = {}
    count = 0
    for number, choice in enumerate((excluded, included)):
        report = folder / str(number)
        subprocess.run([*kosoku, *choice, "-o", str(report)], capture_output=True, timeout=100, check=False)
        (cases,) = json.loads((report / "index.json").read_text()).values()
        count += len(cases)
        found |= {
            name: f"{case['behavior']}, {case['behaviorClose']}"
            for name, case in cases.items()
            if "FAILED" in case["behavior"] or case["behaviorClose"] not in ("OK", "INFORMATIONAL")
        }
    assert count > 240
    return found


def test_gateway_adds_no_autobahn_failures(tmp_path: Path) -> None:
    if reason := clients_skip_reason():
        pytest.skip(reason)
    port = free_port()
    server = subprocess.Popen([*python_session("tests.conformance.proxy.echo_session"), str(port)], cwd=ROOT)
    try:

        def listens() -> bool:
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", port)) == 0

        wait_for("the server listens", listens, 30)
        address = f"127.0.0.1:{port}"
        alone = failures(address, tmp_path / "alone")
        assert len(alone) <= 2, alone
        with standalone_gateway(tmp_path, ROUTES.format(server=address)) as gateway:
            assert failures(gateway, tmp_path / "behind").keys() <= alone.keys()
    finally:
        server.terminate()
        server.wait()
