"""Runs the examples, documented commands and client tests of releases against today's code: `make release-programs`.

Each release's own tests run in a checkout of that release, in which the `orrery` command and the client library are
today's. Its sample projects run with today's pytest plugin. Other arguments are passed to pytest.
"""

import argparse
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.conformance.clusters import ORRERY
from tests.upgrade.release import COMMITS, ROOT, Release, build_release, release_skip_reason

RELEASES = ("0.4", "0.5")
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
"""Paths under `tests/conformance`. A release runs those that it has."""
OUTDATED_TESTS = {
    "0.4": (
        # It expects the words of an error message.
        "tests/conformance/backup/test_backup_commands.py::test_last_backup_metric_survives_restart",
        # It sends malformed requests without permission, and expects status 403 instead of 400.
        "tests/conformance/users/test_s3.py::test_every_operation_denies_clients_without_grants",
    ),
    "0.5": (
        # It expects that ListIdentities omits an identity that it has created.
        "tests/conformance/notifications/test_ses.py::test_every_identity_is_verified",
        # It uses ListTemplates as an operation that is not implemented.
        "tests/conformance/notifications/test_ses.py::test_errors_are_in_the_format_of_each_version",
    ),
}
"""The tests that pin an error or a wrong result. The next release has each of them with other expectations."""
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


def prepare(name: str) -> Release:
    """Returns a checkout of the release that runs today's command and client library."""
    commit = COMMITS.get(name, name)
    release = build_release(commit, ROOT / "build" / "release-programs" / commit[:8])
    (release.root / "orrery/main.py").write_text(FORWARDER.format(command=str(ORRERY)))
    release.orrery.unlink()
    release.orrery.symlink_to(ORRERY)
    (release.root / "build").mkdir()
    for environment in ("clients", "programs"):
        (release.root / "build" / environment).symlink_to(ROOT / "build" / environment)
    return release


def run_own_tests(release: Release, folder: str, names: tuple[str, ...], options: list[str]) -> bool:
    """Runs those of the named tests that the release has, and returns whether they pass."""
    paths = [Path(folder, name) for name in names if (release.root / folder / name).exists()]
    command = [release.python, "-m", "pytest", "-q", "--timeout", "400", "--numprocesses", "2", *options, *paths]
    return subprocess.run(command, cwd=release.root, env=release.environment, check=False).returncode == 0


def run_sample_project(project: Path, command: Sequence[str | Path]) -> bool:
    """Runs the tests of a project outside the release's checkout, and returns whether they pass."""
    clients = sysconfig.get_path("purelib", vars={"base": str(ROOT / "build" / "clients")})
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([sysconfig.get_path("purelib"), clients])}
    with tempfile.TemporaryDirectory() as folder:
        copy = shutil.copytree(project, Path(folder, "project"))
        return subprocess.run(command, cwd=copy, env=environment, check=False).returncode == 0


def failed_parts(name: str, options: list[str]) -> list[str]:
    """Runs all programs of a release, and returns the parts that failed."""
    release = prepare(name)
    options = [*options, *(f"--deselect={test}" for test in OUTDATED_TESTS.get(name, ()))]
    failed = []
    for folder, names in (("tests/conformance", CONFORMANCE_TESTS), ("tests/programs", APPLICATION_TESTS)):
        print(f"=== {name}: {folder}", flush=True)
        if not run_own_tests(release, folder, names, options):
            failed.append(f"{name}: {folder}")
    for project, command in SAMPLE_PROJECTS.items():
        if (release.root / project).exists():
            print(f"=== {name}: {project}", flush=True)
            if not run_sample_project(release.root / project, command):
                failed.append(f"{name}: {project}")
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.upgrade.release_programs", description=__doc__)
    parser.add_argument("--from", dest="release", help=f"a release number or commit (default: {', '.join(RELEASES)})")
    arguments, options = parser.parse_known_args()
    releases = [arguments.release] if arguments.release else RELEASES
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    failed = []
    for name in releases:
        if reason := release_skip_reason(name):
            sys.exit(reason)
        failed += failed_parts(name, options)
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
    print(f"The programs of {' and '.join(releases)} pass.")


if __name__ == "__main__":
    main()
