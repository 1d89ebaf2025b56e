"""Runs third-party S3 test suites and reports their pass rates.

    make s3-tests
    python -m tests.conformance.s3.suites [ceph] [swift] [minio-go] [--only EXPRESSION] [--server environment]

| suite | tests | source |
|---|---|---|
| ceph | ceph/s3-tests, except those for Ceph extensions and other services | the directory in `S3_TESTS` |
| swift | `test/s3api` of OpenStack Swift | the package `swift` |
| minio-go | the functional tests of MinIO's client | the Go module, if Go is installed |

Failed tests are grouped by reason. `build/s3-tests/SUITE.json` has the outcome of every test.
"""

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit
from xml.etree import ElementTree as ET

from tests.conformance.clients import PYTHON
from tests.conformance.clusters import OrreryCluster
from tests.conformance.s3.conftest import env_variables

ROOT = Path(__file__).resolve().parents[3]
ENVIRONMENT = ROOT / "build" / "s3-suites"
RESULTS = ROOT / "build" / "s3-tests"
GO_S_MAX = 600.0
"""Time limit for the whole minio-go suite. Tests that did not run in time are not counted."""
SUITES = ("ceph", "swift", "minio-go")
SHOWN_MAX = 6
"""Maximum number of test names printed per failure reason."""
CONFIGURATION = ("--set", "objects.lifecycle_day_s=10")
"""Shortens lifecycle days to the length that Ceph's tests expect."""
FOREIGN_MARKERS = (
    "bucket_logging s3select sns cloud_transition cloud_restore webidentity_test test_of_sts session_policy abac_test "
    "iam_account iam_tenant iam_cross_account iam_role iam_user role_policy user_policy group group_policy auth_aws2 "
    "appendobject storage_class lifecycle_transition fails_on_mod_proxy_fcgi fails_on_aws"
)
"""Markers of Ceph tests for Ceph extensions, services other than S3, and features that AWS has dropped."""


class S3User(NamedTuple):
    id: str
    access_key: str
    secret_key: str


class Server(NamedTuple):
    url: str
    main: S3User
    alt: S3User
    tenant: S3User


def ceph_config(server: Server) -> str:
    """Returns the s3-tests configuration. All sections are required, even if no test uses them."""
    address = urlsplit(server.url)
    users = {"s3 main": server.main, "s3 alt": server.alt, "s3 tenant": server.tenant, "iam": server.main}
    users |= {"iam root": server.main, "iam alt root": server.alt}
    lines = [
        "[DEFAULT]",
        f"host = {address.hostname}",
        f"port = {address.port}",
        f"is_secure = {address.scheme == 'https'}",
        "ssl_verify = False",
        "[fixtures]",
        "bucket prefix = s3t-{random}-",
    ]
    for section, user in users.items():
        lines += [
            f"[{section}]",
            f"user_id = {user.id}",
            f"display_name = {user.id}",
            f"email = {user.id}@example.com",
            f"access_key = {user.access_key}",
            f"secret_key = {user.secret_key}",
            "api_name = us-east-1",
            "tenant = tenant",
        ]
    return "\n".join(lines) + "\n"


def swift_config(server: Server) -> str:
    lines = ["[s3api_test]", f"endpoint = {server.url}", "region = us-east-1"]
    for number, user in enumerate((server.main, server.alt, server.tenant), 1):
        lines += [f"access_key{number} = {user.access_key}", f"secret_key{number} = {user.secret_key}"]
    return "\n".join(lines) + "\n"


def run(suite: str, server: Server, folder: Path, options: argparse.Namespace) -> int:
    """Runs a suite, prints its report, and returns the number of failed tests."""
    began_s = time.monotonic()
    outcomes = run_minio_go(server) if suite == "minio-go" else run_pytest(suite, server, folder, options)
    if not outcomes:
        return 0
    (RESULTS / f"{suite}.json").write_text(json.dumps(outcomes, indent=1, sort_keys=True) + "\n")
    print_report(suite, outcomes, time.monotonic() - began_s)
    return sum(outcome not in ("passed", "skipped") for outcome in outcomes.values())


def run_minio_go(server: Server) -> dict[str, str]:
    """Builds and runs minio-go's test program, which prints one line per test."""
    if shutil.which("go") is None:
        print("minio-go: SKIPPED: go not found")
        return {}
    module = Path(__file__).with_name("go")
    program = RESULTS / "minio-go"
    listed = ["go", "list", "-m", "-f", "{{.Dir}}", "github.com/minio/minio-go/v7"]
    subprocess.run(["go", "mod", "download"], cwd=module, check=True)
    source = subprocess.run(listed, cwd=module, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
    building = ["go", "build", "-o", str(program), f"{source}/functional_tests.go"]
    subprocess.run(building, cwd=module, check=True)
    variables = {
        "SERVER_ENDPOINT": urlsplit(server.url).netloc,
        "ACCESS_KEY": server.main.access_key,
        "SECRET_KEY": server.main.secret_key,
        "ENABLE_HTTPS": "0",
        "ENABLE_KMS": "0",
        "MINT_MODE": "full",
        "RUN_ON_FAIL": "1",
    }
    log = RESULTS / "minio-go.log"
    with log.open("wb") as output, contextlib.suppress(subprocess.TimeoutExpired):
        subprocess.run(
            [program], stdout=output, stderr=output, check=False, env={**os.environ, **variables}, timeout=GO_S_MAX
        )
    outcomes = {}
    for line in log.read_text(errors="replace").splitlines():
        if line.startswith("{"):
            told = json.loads(line)
            failed = f"{told.get('message', '')}: {told.get('error', '')}"[:120]
            name = told["name"].removeprefix("minio-go: ")
            outcomes[name] = {"PASS": "passed", "NA": "skipped"}.get(told["status"], failed)
    return outcomes


def run_pytest(suite: str, server: Server, folder: Path, options: argparse.Namespace) -> dict[str, str]:
    """Returns `passed`, `skipped` or the failure reason for each test. Empty if the suite is not installed."""
    config = folder / f"{suite}.conf"
    report = folder / f"{suite}.xml"
    if suite == "ceph":
        source = Path(os.environ.get("S3_TESTS", ""))
        if not (source / "s3tests").is_dir():
            print("ceph: SKIPPED: S3_TESTS names no directory with a copy of github.com/ceph/s3-tests")
            return {}
        config.write_text(ceph_config(server))
        tests = ["s3tests/functional/test_s3.py", "s3tests/functional/test_headers.py"]
        tests += ["-m", " and ".join(f"not {marker}" for marker in FOREIGN_MARKERS.split())]
        environment = {"S3TEST_CONF": str(config)}
    else:
        (source,) = ENVIRONMENT.glob("sources/swift-*/")
        config.write_text(swift_config(server))
        # Swift's expectations predate boto3's automatic checksums.
        environment = {"SWIFT_TEST_CONFIG_FILE": str(config), "AWS_REQUEST_CHECKSUM_CALCULATION": "when_required"}
        tests = ["test/s3api"]
    command = [
        str(ENVIRONMENT / "bin" / "python"),
        "-m",
        "pytest",
        "-q",
        "--tb=short",
        "-p",
        "no:cacheprovider",
        *tests,
    ]
    # Swift's tests delete all of their user's buckets, so they cannot run in parallel.
    processes = options.processes if suite == "ceph" else 0
    command += [f"--junitxml={report}", "-n", str(processes), *(["-k", options.only] if options.only else [])]
    with (RESULTS / f"{suite}.log").open("wb") as log:
        # Keep the tests in this process group, so that an interrupt stops them too.
        subprocess.run(command, cwd=source, stdout=log, stderr=log, check=False, env={**os.environ, **environment})
    return parse_junit_report(report)


def parse_junit_report(report: Path) -> dict[str, str]:
    """Parses a JUnit report. Returns `passed`, `skipped` or the failure reason for each test."""
    outcomes = {}
    for case in ET.parse(report).iter("testcase"):
        outcome = "passed"
        for child in case:
            if child.tag == "skipped":
                outcome = "skipped"
            elif child.tag in ("failure", "error"):
                outcome = failure_reason(child.get("message", ""))
        outcomes[f"{case.get('classname', '').rpartition('.')[2]}.{case.get('name')}"] = outcome
    return outcomes


def failure_reason(message: str) -> str:
    """Returns a key for grouping failures: the S3 operation and error code if present, otherwise the first line."""
    found = re.search(r"An error occurred \((.*?)\) when calling the (\w+) operation", message)
    if found:
        return f"{found[2]} answers {found[1]}"
    return re.sub(r"0x[0-9a-f]+|s3t-[\w-]+|[0-9a-f-]{32,}", "…", message.strip().partition("\n")[0])[:120]


def print_report(suite: str, outcomes: Mapping[str, str], took_s: float) -> None:
    counts = Counter(outcome if outcome in ("passed", "skipped") else "failed" for outcome in outcomes.values())
    asked = counts["passed"] + counts["failed"]
    groups = defaultdict(list)
    for name, outcome in outcomes.items():
        if outcome not in ("passed", "skipped"):
            groups[outcome].append(name)
    for why, names in sorted(groups.items(), key=lambda group: -len(group[1])):
        more = f", and {len(names) - SHOWN_MAX} more" if len(names) > SHOWN_MAX else ""
        print(f"{len(names):4}  {why}\n      {', '.join(sorted(names)[:SHOWN_MAX])}{more}")
    rate = 100 * counts["passed"] / max(1, asked)
    print(f"{suite}: {counts['passed']} of {asked} pass ({rate:.1f} %), {counts['skipped']} skipped, {took_s:.0f} s\n")


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("suites", nargs="*", choices=[*SUITES, []], help="default: all")
    parser.add_argument("--only", default="", help="tests that this expression of pytest's -k names")
    parser.add_argument("--processes", type=int, default=2)
    parser.add_argument("--server", choices=["orrery", "environment"], default="orrery", help="what AWS_... name")
    options = parser.parse_args(arguments)
    RESULTS.mkdir(parents=True, exist_ok=True)
    # Exit normally on SIGTERM, so that the cluster is stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with tempfile.TemporaryDirectory(prefix="s3-tests-") as name:
        folder = Path(name)
        if options.server == "environment":
            user = S3User("main", os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"])
            server = Server(os.environ["AWS_ENDPOINT_URL"], user, user, user)
            return min(1, sum(run(suite, server, folder, options) for suite in options.suites or SUITES))
        cluster = OrreryCluster(folder / "objects", services="objects", options=CONFIGURATION)
        try:
            server = create_users(env_variables(cluster))
            return min(1, sum(run(suite, server, folder, options) for suite in options.suites or SUITES))
        finally:
            cluster.close()


def create_users(known: Mapping[str, str]) -> Server:
    """Creates the three users that the suites need, with the AWS CLI."""

    def aws(*arguments: str) -> dict[str, Any]:
        command = [str(PYTHON.with_name("aws")), "--output=json", "iam", *arguments]
        done = subprocess.run(command, env={**os.environ, **known}, stdout=subprocess.PIPE, check=True)
        made: dict[str, Any] = json.loads(done.stdout)
        return made

    def user(name: str) -> S3User:
        aws("create-user", f"--user-name={name}", f"--tags=Key=email,Value={name}@example.com")
        key = aws("create-access-key", f"--user-name={name}")["AccessKey"]
        return S3User(name, key["AccessKeyId"], key["SecretAccessKey"])

    return Server(known["AWS_ENDPOINT_URL"], user("main"), user("alt"), user("tenant"))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
