"""Runs LocalStack's SQS or SNS tests against a new cluster: `make sqs-tests LOCALSTACK=DIR`, or `sns-tests`.

The run fails if a case fails that API_failures.txt does not list, or if too few cases pass. API_exclusions.txt lists
tests that are not run. Further arguments are passed to pytest.
"""

import json
import os
import subprocess
import sys
import tempfile
import xml.etree.ElementTree as ET
from collections import Counter, defaultdict
from dataclasses import dataclass
from ipaddress import ip_network
from pathlib import Path

from tests.conformance.clients import ROOT
from tests.conformance.clusters import OrreryCluster

HERE = Path(__file__).parent
ENVIRONMENT = ROOT / "build" / "localstack"


@dataclass(frozen=True)
class Suite:
    """The tests of one API."""

    api: str
    services: str
    files: tuple[str, ...]
    markers: str
    pass_share_min: float
    workers: int
    """The number of test processes, or 0 if the tests share resource names and must run in sequence."""
    runs_skipped_tests: bool = False
    """Whether to run the tests that the suite skips because LocalStack fails them."""

    def listed(self, kind: str) -> set[str]:
        """Returns the names in the list of failures or exclusions."""
        path = HERE / f"{self.api}_{kind}.txt"
        return {line for line in path.read_text().splitlines() if line.startswith("test_")} if path.exists() else set()


SUITES = {
    "sqs": Suite(
        "sqs",
        "broker",
        ("test_sqs", "test_sqs_move_task"),
        "not aws_only_localstack and not requires_in_process",
        pass_share_min=0.95,
        workers=6,
    ),
    "sns": Suite(
        "sns",
        "broker,notifications",
        ("test_sns", "test_sns_filter_policy"),
        "aws_validated or aws_manual_setup_required",
        pass_share_min=0.9,
        workers=0,
        runs_skipped_tests=True,
    ),
}


def run_suite(suite: Suite, checkout: Path, cluster: dict[str, str], report: Path, options: list[str]) -> None:
    """Runs the suite with the cluster's address and keys, and writes a JUnit report."""
    url = cluster[f"AWS_ENDPOINT_URL_{suite.api.upper()}"]
    address = url.removeprefix("http://")
    variables = {
        "PATH": os.environ["PATH"],
        "HOME": str(ENVIRONMENT),
        "PYTHONPATH": str(HERE),
        "AWS_EC2_METADATA_DISABLED": "true",
        "DISABLE_EVENTS": "1",
        "OVERRIDE_IN_DOCKER": "0",  # In a container, importing LocalStack would ping the addresses of Docker's bridge.
        "ORRERY_EXCLUDED_TESTS": " ".join(suite.listed("exclusions")),
        "ORRERY_RUN_SKIPPED_TESTS": "1" if suite.runs_skipped_tests else "",
        "SKIP_SSL_CERT_DOWNLOAD": "1",
        "GATEWAY_LISTEN": address,
        "LOCALSTACK_HOST": address,
        "TEST_SKIP_LOCALSTACK_START": "1",
        "TEST_AWS_ENDPOINT_URL": url,
        "TEST_AWS_ACCESS_KEY_ID": cluster["AWS_ACCESS_KEY_ID"],
        "TEST_AWS_SECRET_ACCESS_KEY": cluster["AWS_SECRET_ACCESS_KEY"],
    }
    command = [str(ENVIRONMENT / "bin" / "python"), "-m", "pytest", "-p", "orrery_localstack_plugin"]
    command += ["-q", "--tb=short", "--show-capture=no", "--disable-warnings", "-o", "log_cli=false"]
    command += [f"--numprocesses={suite.workers}", f"--junitxml={report}", "-m", suite.markers, *options]
    command += [f"tests/aws/services/{suite.api}/{name}.py" for name in suite.files]
    subprocess.run(command, cwd=checkout, env=variables, check=False)


def check_report(suite: Suite, report: Path) -> bool:
    """Prints the counts for each of the suite's markers, and unexpected results. Returns whether the run passes."""
    expected = suite.listed("failures")
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    outcomes = {}
    for case in ET.parse(report).iter("testcase"):
        tags = {child.tag for child in case}
        outcome = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
        marker = next((each.attrib["value"] for each in case.iter("property")), "no marker")
        # A case that fails and then has an error in its teardown is reported twice.
        outcomes[marker, case.get("classname"), case.attrib["name"]] = outcome
    is_expected = True
    for (marker, _, name), outcome in outcomes.items():
        counts[marker][outcome] += 1
        if outcome == "failed" and name not in expected:
            is_expected = False
            print(f"unexpected failure: {name}")
        elif outcome == "passed" and name in expected:
            print(f"listed as a failure, but passed: {name}")
    for marker, count in sorted(counts.items()):
        print(f"{marker}: {count['passed']} passed, {count['failed']} failed, {count['skipped']} skipped by the suite")
    print(f"{len(suite.listed('exclusions'))} tests excluded by name")
    total = sum(counts.values(), Counter[str]())
    return is_expected and total["passed"] >= suite.pass_share_min * max(1, total["passed"] + total["failed"])


def main(suite: Suite, checkout: Path, options: list[str]) -> int:
    """Starts a cluster, runs the suite and returns the exit status."""
    if not (checkout / "tests/aws/services" / suite.api).exists():
        print("set LOCALSTACK to a checkout of localstack/localstack at 8b9a79f05", file=sys.stderr)
        return 2
    report = ENVIRONMENT / f"{suite.api}_report.xml"
    report.unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        # Another commit of the suite may subscribe hosts that the list of exclusions does not cover.
        remote = [*map(str, ip_network("0.0.0.0/0").address_exclude(ip_network("127.0.0.0/8"))), "2000::/3", "fc00::/6"]
        settings = ["--set", f"notifications.networks_denied={','.join(remote)}"] if suite.api == "sns" else []
        cluster = OrreryCluster(Path(directory), services=suite.services, options=settings)
        try:
            run_suite(suite, checkout, json.loads(cluster.command("env", "--json")), report, options)
        finally:
            cluster.close()
    return 0 if check_report(suite, report) else 1


if __name__ == "__main__":
    sys.exit(main(SUITES[sys.argv[1]], Path(sys.argv[2]), sys.argv[3:]))
