"""Runs the examples, documented commands and client tests of the previous release against today's code.

The release's own tests run in a checkout of that release, in which the `orrery` command and the client library are
today's. Its sample projects run with today's pytest plugin. `make release-programs` passes its arguments to pytest.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.conformance.clusters import ORRERY
from tests.upgrade.release import COMMITS, PREVIOUS, ROOT, Release, build_release, release_skip_reason

CONFORMANCE_TESTS = (
    # Examples and documented commands.
    *("examples", "systems", "tutorial", "backup", "postgres/test_isolation_example.py", "postgres/test_project.py"),
    # Clients. The files that are missing here start a server inside the test process, which would be the release's.
    *(
        "aetcd",
        "etcd3gw",
        "etcdctl/test_etcdctl.py",
        "lock",
        "transactions",
        "registry",
        "registry_dns/test_cluster.py",
    ),
    *("kafka/test_clients.py", "kafka/test_kcat.py", "sqs", "s3/test_commands.py", "s3/test_libraries.py"),
    *("cache/test_any_node.py", "cache/differential", "cache/test_failover.py"),
    *("gateway/test_apis.py", "gateway/test_gateway.py", "documents", "scheduler", "tables/test_pyiceberg.py"),
    *("telemetry/test_exporters.py", "telemetry/test_traces_and_logs.py", "users", "secure"),
    *("aws_endpoint", "dev_mode", "notifications", "postgres/test_drivers.py", "search/clients_suite.py"),
)
"""Paths under `tests/conformance`."""
OUTDATED_TESTS = (
    # It backs up a cluster into its own object store.
    "tests/conformance/backup/test_backup_commands.py::test_backup_excludes_repository_stored_in_same_cluster",
    # It expects that `orrery env` warns about a variable instead of withholding it.
    "tests/conformance/postgres/test_project.py::test_the_remedy_for_an_overridden_test_database_also_clears_the_shell",
    # It reads the list of keys in the console's sidebar.
    "tests/conformance/users/test_console_and_telemetry.py::test_console_follows_grants",
)
"""The tests of a behavior that CHANGELOG.md lists as changed."""
APPLICATION_TESTS = ("test_cart.py", "test_crawler.py", "test_notes.py", "test_systems.py", "test_thumbnails.py")
"""The tests of the example applications, under `tests/programs`."""
PYTEST = (sys.executable, "-m", "pytest", "-q")
SAMPLE_PROJECTS = {
    "tests/installed/project": PYTEST,
    "examples/shop": (ORRERY, "run", "--ports", "auto", "--", *PYTEST),
}
"""The command that tests each sample project."""
FORWARDER = '''"""Runs today's `orrery` command."""
import os, subprocess, sys

def main(arguments=None):
    if arguments is None:
        os.execv({command!r}, [{command!r}, *sys.argv[1:]])
    return subprocess.call([{command!r}, *arguments])

if __name__ == "__main__":
    main()
'''
"""Replaces the release's `orrery/main.py`, which its executable and some of its tests run."""


def prepare() -> Release:
    """Returns a checkout of the release that runs today's command and client library."""
    release = build_release(COMMITS[PREVIOUS], ROOT / "build" / "release-programs")
    (release.root / "orrery/main.py").write_text(FORWARDER.format(command=str(ORRERY)))
    release.orrery.unlink()
    release.orrery.symlink_to(ORRERY)
    (release.root / "build").mkdir()
    for environment in ("clients", "programs"):
        (release.root / "build" / environment).symlink_to(ROOT / "build" / environment)
    return release


def run_own_tests(release: Release, folder: str, names: tuple[str, ...], options: list[str]) -> bool:
    """Runs the named tests of the release, and returns whether they pass."""
    paths = [Path(folder, name) for name in names]
    command = [release.python, "-m", "pytest", "-q", "--timeout", "400", "--numprocesses", "2", *options, *paths]
    return subprocess.run(command, cwd=release.root, env=release.environment, check=False).returncode == 0


def run_sample_project(project: Path, command: Sequence[str | Path]) -> bool:
    """Runs the tests of a project outside the release's checkout, and returns whether they pass."""
    clients = sysconfig.get_path("purelib", vars={"base": str(ROOT / "build" / "clients")})
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([sysconfig.get_path("purelib"), clients])}
    with tempfile.TemporaryDirectory() as folder:
        copy = shutil.copytree(project, Path(folder, "project"))
        return subprocess.run(command, cwd=copy, env=environment, check=False).returncode == 0


def main() -> None:
    if reason := release_skip_reason(PREVIOUS):
        sys.exit(reason)
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    release = prepare()
    options = [*sys.argv[1:], *(f"--deselect={test}" for test in OUTDATED_TESTS)]
    failed = []
    for folder, names in (("tests/conformance", CONFORMANCE_TESTS), ("tests/programs", APPLICATION_TESTS)):
        print(f"=== {folder}", flush=True)
        if not run_own_tests(release, folder, names, options):
            failed.append(folder)
    for project, command in SAMPLE_PROJECTS.items():
        print(f"=== {project}", flush=True)
        if not run_sample_project(release.root / project, command):
            failed.append(project)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
    print(f"The programs of {PREVIOUS} pass.")


if __name__ == "__main__":
    main()
