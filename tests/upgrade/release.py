"""Builds an old release from the repository's history, for upgrade tests."""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tomllib
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMMITS = {
    "0.1": "cb829ca8251bc9902b656e58ea41dbe7cf8b59a1",
    "0.2": "d5739eded62de9fae14bd87db48f28eb361fd9be",
    "0.3": "22bb1ed0681ebb875b6fe72cef93dbc770479114",
    "0.4": "dcfef0c4b98b8a50db77422870f5465bd2b13e23",
    "0.5": "d3460e7620da6c84bbc1dbfe40521963c71cbeb4",
    "0.6": "61fb4c587efa26ac479e0d6a2ed9ace92ade9384",
}
"""The commit of each release, as in docs/upgrading.md."""
PREVIOUS = "0.6"
"""The release from which a rolling upgrade works."""
LAUNCHER = '#!/bin/sh\nunset PYTHONPATH\nexec {command} "$@"\n'
"""The release's `orrery` executable. With PYTHONPATH, it and its nodes could import the current code."""
LOCK = "requirements/dev.lock"


@dataclass(frozen=True)
class Release:
    """A checkout of a release, with its virtual environment."""

    root: Path

    @property
    def python(self) -> Path:
        """The release's Python interpreter."""
        return self.root / ".venv" / "bin" / "python"

    @property
    def orrery(self) -> Path:
        """The release's `orrery` executable."""
        return self.python.with_name("orrery")

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables with which `python` imports the release's code."""
        return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}

    @property
    def version(self) -> str:
        """The version that the release reports."""
        return str(tomllib.loads((self.root / "pyproject.toml").read_text())["project"]["version"])


def is_at_least(release: str, first: str) -> bool:
    """Returns whether `release` is the release `first` or a later one."""
    names = list(COMMITS)
    return names.index(release) >= names.index(first)


def release_skip_reason(name: str) -> str | None:
    """Returns a skip reason if the release, given by its number or commit, is not in this clone, otherwise None."""
    commit = COMMITS.get(name, name)
    known = subprocess.run(
        ("git", "cat-file", "-e", f"{commit}^{{commit}}"), cwd=ROOT, capture_output=True, check=False
    )
    if known.returncode != 0:
        return f"release {name} is not in this clone's history: git fetch --unshallow"
    return None


def make_release(name: str) -> Release:
    """Builds a release, given by its number or commit, in `build/` if necessary. Concurrent tests share the build."""
    commit = COMMITS.get(name, name)
    releases = ROOT / "build" / "releases"
    releases.mkdir(parents=True, exist_ok=True)
    root = releases / commit[:8]
    stamp = root / ".made"
    inputs = LAUNCHER + (ROOT / LOCK).read_text()
    with (releases / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not stamp.exists() or stamp.read_text() != inputs:
            build_release(commit, root)
            stamp.write_text(inputs)
    return Release(root)


def build_release(commit: str, root: Path) -> Release:
    """Replaces the directory `root` with a checkout of a commit and its environment."""
    shutil.rmtree(root, ignore_errors=True)
    root.mkdir(parents=True)
    archive = subprocess.run(("git", "archive", commit), cwd=ROOT, stdout=subprocess.PIPE, check=True)
    subprocess.run(("tar", "-x"), cwd=root, input=archive.stdout, check=True)
    release = Release(root)
    _make_environment(release)
    return release


def _make_environment(release: Release) -> None:
    """Creates an environment that borrows this one's packages, and installs only those that the release pins otherwise.

    The release's own packages and its source come first on the path.
    """
    root = release.root
    subprocess.run((sys.executable, "-m", "venv", "--without-pip", ".venv"), cwd=root, check=True)
    packages = Path(sysconfig.get_path("purelib", vars={"base": str(root / ".venv")}))
    borrowed = _requirements(ROOT)
    if own := [entry for pin, entry in _requirements(root).items() if pin not in borrowed]:
        (root / "own.lock").write_text("\n".join(own))
        subprocess.run((ROOT / "tools/install", root / ".venv", root / "own.lock", "--no-deps"), check=True)
    places = (root, root / "clients" / "python", sysconfig.get_path("purelib"), sysconfig.get_path("platlib"))
    (packages / "release.pth").write_text("".join(f"{place}\n" for place in places))
    write_launcher(release.python)
    subprocess.run((sys.executable, "tools/proto.py"), cwd=root, env=release.environment, check=True)


def write_launcher(python: Path) -> Path:
    """Writes an `orrery` executable next to the interpreter of a virtual environment, and returns its path."""
    # A `#!` line cannot name an interpreter whose path has a space.
    script = python.with_name("orrery-script.py")
    script.write_text("import sys\nfrom orrery.main import main\nsys.exit(main())\n")
    launcher = python.with_name("orrery")
    launcher.write_text(LAUNCHER.format(command=shlex.join(map(str, (python, script)))))
    launcher.chmod(0o755)
    return launcher


def _requirements(root: Path) -> dict[str, str]:
    """Returns the entries of a checkout's lock file, with their markers and hashes, by `name==version`."""
    lines = (root / LOCK).read_text().replace("\\\n", "").splitlines()
    return {line.split()[0]: line for line in lines if "==" in line and not line.startswith((" ", "#"))}


if __name__ == "__main__":
    print(release_skip_reason(PREVIOUS) or make_release(PREVIOUS).root)
