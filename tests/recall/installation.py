"""Installs a published version of a library as a project, with the tests of the version before the fix."""

import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.recall.bugs import Bug

ROOT = Path(__file__).resolve().parents[2]
BUILD = ROOT / "build" / "recall"
UV = Path(sys.executable).with_name("uv")


class NotRunError(Exception):
    """A bug cannot be measured on this machine. It is neither found nor missed."""


@dataclass(frozen=True)
class Installation:
    """One version of a library in `build/`."""

    root: Path

    @property
    def project(self) -> Path:
        """The library's code and tests, laid out as in its checkout."""
        return self.root / "project"

    @property
    def environment(self) -> Path:
        """The virtual environment with the dependencies of a Python library."""
        return self.root / "environment"


def install(bug: Bug, version: str) -> Installation:
    """Installs a version of the bug's library, unless it was installed from the same entry before."""
    installation = Installation(BUILD / bug.name / version)
    stamp = installation.root / ".stamp"
    inputs = repr((bug.package, bug.python, bug.requirements, bug.tag, bug.tests, bug.fixed_has_own_tests))
    if stamp.exists() and stamp.read_text() == inputs:
        return installation
    shutil.rmtree(installation.root, ignore_errors=True)
    installation.project.mkdir(parents=True)
    if bug.registry == "npm":
        _install_npm_package(bug, version, installation)
    else:
        _install_python_package(bug, version, installation)
    tests_version = version if bug.fixed_has_own_tests else bug.before
    source = _fetch_source(bug, tests_version, installation)
    for name in bug.tests:
        shutil.rmtree(installation.project / name, ignore_errors=True)
        shutil.copytree(source / name, installation.project / name)
    stamp.write_text(inputs)
    return installation


def _install_python_package(bug: Bug, version: str, installation: Installation) -> None:
    pin = f"{bug.package}=={version}"
    requirements = installation.root / "requirements.txt"
    installer = [ROOT / "tools/install", installation.environment, requirements, *bug.build_options]
    _run(UV, "venv", "--python", bug.python, installation.environment)
    requirements.write_text("\n".join(bug.requirements))
    _run(*installer)
    requirements.write_text("\n".join([pin, *bug.requirements]))
    _run(*installer)
    # The explorer treats only the code in the working directory as the application.
    requirements.write_text(pin)
    _run(*installer, "--no-deps", "--target", installation.project)
    (installation.project / "pytest.ini").touch()  # Otherwise pytest uses Orrery's configuration.


def _install_npm_package(bug: Bug, version: str, installation: Installation) -> None:
    package = _download_package(bug, version, installation)
    shutil.copytree(package, installation.project, dirs_exist_ok=True)
    _run("npm", "install", "--ignore-scripts", "--prefix", installation.root, *bug.requirements)


def _fetch_source(bug: Bug, version: str, installation: Installation) -> Path:
    """Returns a directory with the tests of a version: its package, or a checkout if the package has no tests."""
    package = _download_package(bug, version, installation)
    if all((package / name).exists() for name in bug.tests):
        return package
    tag = bug.tag.format(version=version)
    checkout = BUILD / bug.name / f"checkout-{tag}"
    if not checkout.exists():
        _run("git", "clone", "--depth=1", "--branch", tag, bug.repository, checkout)
    return checkout


def _download_package(bug: Bug, version: str, installation: Installation) -> Path:
    """Returns the extracted source distribution or npm package of a version."""
    downloads = BUILD / bug.name / f"package-{version}"
    if not any(downloads.glob("*/")):
        _download_and_extract(bug, version, installation, downloads)
    (package,) = downloads.glob("*/")
    return package


def _download_and_extract(bug: Bug, version: str, installation: Installation, downloads: Path) -> None:
    downloads.mkdir(exist_ok=True)
    if bug.registry == "npm":
        _run("npm", "pack", "--ignore-scripts", "--pack-destination", downloads, f"{bug.package}@{version}")
    else:
        pip = [sys.executable, "-m", "pip", "--python", installation.environment]
        options = ["--no-deps", "--no-binary", bug.package, "--dest", downloads, *bug.build_options]
        _run(*pip, "download", *options, f"{bug.package}=={version}")
    (archive,) = downloads.iterdir()
    _run("tar", "--extract", "--no-same-owner", "--file", archive, "--directory", downloads)


def _run(*words: str | Path) -> None:
    command = [str(word) for word in words]
    if not shutil.which(command[0]):
        raise NotRunError(f"{command[0]} is not installed")
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        last_line = done.stderr.strip().rpartition("\n")[2]
        raise NotRunError(f"`{' '.join(command)}` failed: {last_line}")
