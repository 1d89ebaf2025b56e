"""The declared dependencies: their lowest versions work, and they have wheels for macOS and for Linux on ARM."""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from cluster.deployment.catalog import SERVICES, all_services
from services.postgres.server.installation import find_installation

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())
UV = (sys.executable, "-m", "uv", "--quiet")
IMPORT_EVERYTHING = """
import importlib, pathlib, sys, orrery.main, orrery.node.serve
root = pathlib.Path(orrery.__file__).parent
for path in sorted(root.glob("_layers/*/**/*.py")):
    optional = [each for name in sys.argv[1:] for each in (f"services/{name}/", f"runtime/real/{name}_")]
    if not str(path.relative_to(root / "_layers")).startswith(tuple(optional)):
        importlib.import_module(".".join(path.relative_to(root.parent).with_suffix("").parts).removesuffix(".__init__"))
print(path)
"""
USE_THE_CLIENT = """
from orrery_client import Orrery, held
with Orrery() as orrery:
    with orrery.locks.hold("locks/report") as grant:
        orrery.kv.put("report", "done", when=held(grant))
    print(orrery.kv.get("report").value)
    jobs = orrery.queue("jobs")
    jobs.create()
    jobs.send(b"job")
    with jobs.receive() as messages:
        print(next(iter(messages)).body)
"""
SOURCE_ONLY = ("--no-binary", "python-etcd", "--no-binary", "ydiff")
"""Two dependencies of Patroni have no wheels. They are pure Python."""
MACOS = {"sys_platform": "darwin", "platform_system": "Darwin"}
PLATFORMS = {
    "macOS on ARM": ({**MACOS, "platform_machine": "arm64"}, ["macosx_14_0_arm64"]),
    "macOS on x86": ({**MACOS, "platform_machine": "x86_64"}, ["macosx_14_0_x86_64"]),
    "Linux on ARM": (
        {"sys_platform": "linux", "platform_system": "Linux", "platform_machine": "aarch64"},
        ["manylinux2014_aarch64", *(f"manylinux_2_{minor}_aarch64" for minor in range(17, 29))],
    ),
}

pytestmark = pytest.mark.timeout(900)


def run(*command, cwd, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "PYTHON"))}
    environment["ORRERY_PORT_RANGE"] = "12000-19999"  # The other files run concurrently on other ports.
    done = subprocess.run(command, cwd=cwd, env=environment | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("platform", PLATFORMS)
def test_every_dependency_has_a_wheel(platform, tmp_path):
    markers, tags = PLATFORMS[platform]
    # pip evaluates markers for the machine that it runs on, not for --platform.
    requirements = map(Requirement, PROJECT["project"]["dependencies"] + PROJECT["build-system"]["requires"])
    wanted = [
        f"{each.name}{each.specifier}" for each in requirements if not each.marker or each.marker.evaluate(markers)
    ]
    options = ["--only-binary", ":all:", "--python-version", "3.13", *(f"--platform={tag}" for tag in tags)]
    run(sys.executable, "-m", "pip", "download", "--quiet", *options, *wanted, cwd=tmp_path)
    assert len(list(tmp_path.glob("*.whl"))) >= len(wanted) - 1


def create_environment(folder):
    """Creates a virtual environment. Returns its Python, and a function that installs the lowest allowed versions."""
    python = folder / "bin/python"
    run(*UV, "venv", "--python", sys.executable, folder, cwd=folder.parent)
    options = ("--python", python, "--resolution", "lowest-direct", "--only-binary", ":all:", *SOURCE_ONLY)
    return python, lambda *requirements: run(*UV, "pip", "install", *options, *requirements, cwd=folder)


def build_wheel(project, python, folder):
    """Builds a wheel with the build tools that `python` has."""
    run(*UV, "build", "--wheel", "--no-build-isolation", "--python", python, "--out-dir", folder, project, cwd=ROOT)
    (wheel,) = folder.glob("*.whl")
    return wheel


@pytest.mark.rotating
def test_a_wheel_from_current_tools_runs_with_the_lowest_declared_versions(tmp_path):
    python, install = create_environment(tmp_path / "venv")
    orrery = python.with_name("orrery")
    required = PROJECT["project"]["dependencies"]
    extras = {name: each for name, each in PROJECT["project"]["optional-dependencies"].items() if name != "all"}
    install(*required, *PROJECT["build-system"]["requires"])
    build_wheel(ROOT, python, tmp_path / "from-lowest-tools")
    install(build_wheel(ROOT, sys.executable, tmp_path / "from-current-tools"))
    assert "structures" in run(python, "-c", IMPORT_EVERYTHING, *extras, cwd=tmp_path)
    services = ",".join(name for name in all_services() if name not in extras)
    run(orrery, "up", "--detach", "--profile", "small", "--port-base", "auto", "--services", services, cwd=tmp_path)
    try:
        # This runs and checks each service's workload.
        options = ("--data-dir", ".orrery", "--faults", "pause", "--duration", "3", "--hold", "1")
        run(orrery, "chaos", *options, cwd=tmp_path)
        run(orrery, "backup", "repository", cwd=tmp_path)
        run(orrery, "backup", "verify", "repository", cwd=tmp_path)
        check_the_client_package(tmp_path, json.loads(run(orrery, "env", "--json", cwd=tmp_path)))
        for service, requirements in extras.items():
            install(*requirements)
            if SERVICES[service].is_self_contained_alone:
                continue  # It uses its extra only with several members.
            run(orrery, "up", "--detach", "--services", service, cwd=tmp_path)
            run(orrery, "chaos", service, *options, cwd=tmp_path)
        assert "structures" in run(python, "-c", IMPORT_EVERYTHING, cwd=tmp_path)
    finally:
        run(orrery, "down", cwd=tmp_path)
    assert_lowest(python, [*required, *PROJECT["project"]["optional-dependencies"]["all"]])
    check_patroni(orrery, tmp_path)


def check_patroni(orrery, folder):
    """Starts three members. A backup needs a primary whose commits a replica confirms."""
    try:
        find_installation()
    except ValueError as error:
        pytest.skip(f"everything passed, except that Patroni was not run: {error}")
    data_dir = "--data-dir=postgres"
    run(orrery, "up", "--detach", "--port-base", "auto", "--services", "postgres", data_dir, cwd=folder)
    try:
        assert "postgres" in run(orrery, "backup", "repository", data_dir, cwd=folder)
    finally:
        run(orrery, "down", data_dir, cwd=folder)


def check_the_client_package(folder, variables):
    project = ROOT / "clients/python"
    required = tomllib.loads((project / "pyproject.toml").read_text())["project"]["dependencies"]
    python, install = create_environment(folder / "client")
    install(*required, build_wheel(project, sys.executable, folder / "client-wheel"))
    assert_lowest(python, required)
    assert run(python, "-c", USE_THE_CLIENT, cwd=folder, **variables).split() == ["b'done'", "b'job'"]


def assert_lowest(python, requirements):
    """Fails if a package was upgraded above its floor, which would then be untested."""
    listed = json.loads(run(*UV, "pip", "list", "--format", "json", "--python", python, cwd=ROOT))
    installed = {package["name"]: package["version"] for package in listed}
    for each in map(Requirement, requirements):
        if not each.marker or each.marker.evaluate():
            (floor,) = each.specifier
            assert f"{installed[each.name]}.".startswith(f"{floor.version}."), each
