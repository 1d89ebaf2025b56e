"""The wheel on conda-forge's newest Python, outside the checkout, under the tests of a sample project."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import urllib3

HERE = Path(__file__).parent
PIP = ("-m", "pip", "--disable-pip-version-check", "--quiet")

pytestmark = [
    pytest.mark.rotating,
    pytest.mark.skipif(
        not shutil.which("micromamba"), reason="micromamba not found: conda-forge's Python is not tested"
    ),
    pytest.mark.skipif(not shutil.which("gcc"), reason="gcc not found: dependencies without wheels cannot be built"),
    pytest.mark.timeout(900),
]


def run(*command, cwd, **variables):
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "PYTHON", "AWS_"))
    }
    done = subprocess.run(command, cwd=cwd, env=environment | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    root = tmp_path_factory.mktemp("installed")
    run(sys.executable, *PIP, "wheel", "--no-deps", "--no-build-isolation", HERE.parents[1], cwd=root)
    run(
        "micromamba",
        "create",
        "--yes",
        "--quiet",
        "--prefix",
        root / "conda",
        "-c",
        "conda-forge",
        "python",
        "pip",
        cwd=root,
    )
    python = root / "conda/bin/python"
    # Shortly after a Python release, some dependencies have no wheels yet. These variables make their builds quick.
    quick_builds = {"CFLAGS": "-O0 -g0", "LUPA_NO_LUAJIT": "true"}
    packages = (*root.glob("*.whl"), "pytest", "pytest-xdist", "boto3", "redis")
    run(python, *PIP, "install", "--prefer-binary", *packages, cwd=root, **quick_builds)
    print(run(python, "--version", cwd=root))
    yield python
    shutil.rmtree(root)


@pytest.mark.parametrize("platform", ["as installed", "without Linux-only attributes"])
def test_the_sample_project_passes_with_two_workers(python, tmp_path, platform):
    project = shutil.copytree(HERE / "project", tmp_path / "project")
    scratch = tmp_path / "scratch"
    log = tmp_path / "portable.log"
    scratch.mkdir()
    variables = {"TMPDIR": str(scratch), "ORRERY_PORT_RANGE": "10000-11999", "AWS_EC2_METADATA_DISABLED": "true"}
    if platform != "as installed":
        variables |= {"PYTHONPATH": str(HERE / "portable"), "PORTABLE_LOG": str(log)}
    assert "7 passed" in run(python, "-m", "pytest", "-q", "--numprocesses", "2", cwd=project, **variables)
    assert list(scratch.glob("orrery-*")) == []

    # Unlike the fixture, `orrery up` syncs its data, so it reaches more system calls.
    orrery = python.with_name("orrery")
    run(orrery, "up", "--detach", "--profile", "small", "--port-base", "auto", cwd=project, **variables)
    try:
        run(orrery, "broker", "topic", "create", "greetings", cwd=project, **variables)
        run(orrery, "restart", cwd=project, **variables)
        assert "greetings" in run(orrery, "broker", "topic", "list", cwd=project, **variables)
    finally:
        run(orrery, "reset", "--yes", cwd=project, **variables)

    if platform != "as installed":
        # The servers are forks of the controllers and of `orrery up`.
        started = log.read_text().splitlines()
        assert all(line.startswith("False ") for line in started)
        assert sum("_controller" in line for line in started) == 3


def test_the_console_has_its_files_and_runs_a_call(python, tmp_path):
    root = HERE.parents[1]
    orrery = python.with_name("orrery")
    files = {file.name: file for file in (root / "orrery/console/page").iterdir()}
    files |= {f"pages/{file.parents[2].name}/{file.name}": file for file in root.glob("services/*/operations/page/*")}
    assert {"main.js", "pages/kv/keys.js"} <= files.keys()
    run(orrery, "up", "--detach", "--profile", "small", "--port-base", "auto", cwd=tmp_path)
    try:
        url, _, key = json.loads(run(orrery, "env", "--json", cwd=tmp_path))["ORRERY_CONSOLE_URL"].partition("#")
        assert [path for path in files if urllib3.request("GET", url + path, timeout=60).status != 200] == []
        for name, parameters in (("put", {"key": "d2hlZWw=", "revision": "0"}), ("list", {"prefix": "d2hlZWw="})):
            response = urllib3.request(
                "POST", f"{url}api/calls/kv/{name}", json=parameters, headers={"x-orrery-key": key}, timeout=60
            )
            assert response.status == 200, response.data
        assert len(response.json()["rows"]) == 1
    finally:
        run(orrery, "reset", "--yes", cwd=tmp_path)
