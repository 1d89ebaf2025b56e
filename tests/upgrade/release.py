"""Builds an old release from the repository's history, for upgrade tests."""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMMIT = os.environ.get("UPGRADE_FROM") or "d5739eded62de9fae14bd87db48f28eb361fd9be"
"""The release that the tests of kv, the broker, the object store and the settings upgrade from."""
CACHE_RELEASE_COMMIT = "22bb1ed0681ebb875b6fe72cef93dbc770479114"
"""The first release that has the cache."""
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


def release_skip_reason(commit: str = COMMIT) -> str | None:
    """Returns a skip reason if the commit is not in this clone, otherwise None."""
    known = subprocess.run(
        ("git", "cat-file", "-e", f"{commit}^{{commit}}"), cwd=ROOT, capture_output=True, check=False
    )
    if known.returncode != 0:
        return f"the release {commit[:8]} is not in this clone's history: git fetch --unshallow"
    return None


def make_release(commit: str = COMMIT) -> Release:
    """Builds the release in `build/` if necessary, and returns it. Concurrent tests share the build."""
    releases = ROOT / "build" / "releases"
    releases.mkdir(parents=True, exist_ok=True)
    root = releases / commit[:8]
    made, borrowed = root / ".made", (ROOT / LOCK).read_text()
    with (releases / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not made.exists() or made.read_text() != borrowed:
            shutil.rmtree(root, ignore_errors=True)
            root.mkdir()
            archive = subprocess.run(("git", "archive", commit), cwd=ROOT, stdout=subprocess.PIPE, check=True)
            subprocess.run(("tar", "-x"), cwd=root, input=archive.stdout, check=True)
            _make_environment(Release(root))
            made.write_text(borrowed)
    return Release(root)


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
    # A `#!` line cannot name an interpreter whose path has a space.
    script = release.orrery.with_name("orrery-script.py")
    script.write_text("import sys\nfrom orrery.main import main\nsys.exit(main())\n")
    release.orrery.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, (release.python, script)))} "$@"\n')
    release.orrery.chmod(0o755)
    subprocess.run((sys.executable, "tools/proto.py"), cwd=root, check=True)


def _requirements(root: Path) -> dict[str, str]:
    """Returns the entries of a checkout's lock file, with their markers and hashes, by `name==version`."""
    lines = (root / LOCK).read_text().replace("\\\n", "").splitlines()
    return {line.split()[0]: line for line in lines if "==" in line and not line.startswith((" ", "#"))}


if __name__ == "__main__":
    for each in (COMMIT, CACHE_RELEASE_COMMIT):
        print(release_skip_reason(each) or make_release(each).root)
