"""Builds and installs the wheel, starts a cluster in an empty directory, and runs the README's commands."""

import re
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from tests.unit.free_ports import free_block

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]


def run(*command: str | Path, cwd: Path, path: str = "/usr/bin:/bin") -> None:
    done = subprocess.run(command, cwd=cwd, env={"PATH": path}, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stdout + done.stderr


def check_namespaces(python: Path, application: Path) -> None:
    """Orrery and an application each get their own `plugin`, `services` and `storage`, in either import order."""
    for name in ("services", "storage"):
        (application / name).mkdir(parents=True)
        (application / name / "__init__.py").write_text("OWNER = 'application'")
    (application / "plugin.py").write_text("OWNER = 'application'")
    own = "import plugin, services, storage; assert plugin.OWNER == services.OWNER == storage.OWNER == 'application'"
    orrery = "import orrery.main, orrery.lsm.actions; assert orrery.main.main(['config', 'kv', '--json']) == 0"
    # The short names of docs/adding-a-service.md are aliases, so there is one class of each name.
    short = "from cluster.spec import ServiceSpec; assert isinstance(orrery.main.SERVICES['kv'], ServiceSpec)"
    for program in (f"{own}; {orrery}; {short}", f"{orrery}; {own}"):
        run(python, "-c", program, cwd=application)


def check_lessons(orrery: Path, layers: Path, folder: Path) -> None:
    """The wheel has every file of the lessons, and can start and check one."""
    for pattern in ("lab/lessons/*/*.md", "lab/lessons/*/*.toml", "lab/learn/*.html"):
        installed = {path.relative_to(layers) for path in layers.glob(pattern)}
        assert installed
        assert installed == {path.relative_to(ROOT) for path in ROOT.glob(pattern)}
    folder.mkdir()
    run(orrery, "learn", "start", "lsm", "--solution", cwd=folder)
    run(orrery, "learn", "check", "--html", "steps.html", cwd=folder)
    assert "All stages pass" in (folder / "steps.html").read_text()


@pytest.mark.rotating
@pytest.mark.timeout(300)
def test_an_installed_wheel_starts_a_cluster_in_an_empty_folder(tmp_path: Path) -> None:
    pip = (sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet")
    run(*pip, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", tmp_path, ROOT, cwd=tmp_path)
    venv.create(tmp_path / "installed", with_pip=False, symlinks=True)
    binaries = tmp_path / "installed/bin"
    empty = tmp_path / "empty"
    port = free_block()
    (wheel,) = tmp_path.glob("*.whl")
    run(
        *pip, "--python", binaries / "python", "install", "--no-deps", "--no-compile", "--no-index", wheel, cwd=tmp_path
    )
    (packages,) = (tmp_path / "installed").glob("lib/*/site-packages")
    assert [path.name for path in packages.iterdir() if path.suffix != ".dist-info"] == ["orrery"]

    # Reuse this environment's dependencies, without making the checkout importable.
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    empty.mkdir()
    check_namespaces(binaries / "python", tmp_path / "application")
    check_lessons(binaries / "orrery", packages / "orrery/_layers", tmp_path / "lessons")
    run(binaries / "orrery", "demo", "two-phase-commit", cwd=empty)
    run(binaries / "orrery", "up", "--detach", "--profile", "small", "--port-base", str(port), cwd=empty)
    try:
        typed = re.search(r"^    curl .*?^    orrery down$", (ROOT / "README.md").read_text(), re.DOTALL | re.MULTILINE)
        assert typed is not None
        commands = typed[0].replace("curl ", "curl --fail --silent --show-error ")
        script = f'set -eo pipefail; eval "$(orrery env)"\n{commands}'
        run("bash", "-c", script, cwd=empty, path=f"{binaries}:/usr/bin:/bin")
    finally:
        run(binaries / "orrery", "down", cwd=empty)
