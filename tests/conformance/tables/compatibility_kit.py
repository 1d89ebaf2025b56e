"""Runs Iceberg's REST Compatibility Kit, unmodified, against a temporary cluster: `make iceberg-tests`."""

import json
import os
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path
from xml.etree import ElementTree as ET

from tests.conformance.clusters import OrreryCluster

CLASSES = ("RESTCompatibilityKitCatalogTests", "RESTCompatibilityKitViewCatalogTests")
TESTS = 149
OWN_SKIPS = 8
EXPECTED_FAILURES = {
    "createViewWithCustomMetadataLocation()": "it makes the catalog write to a local directory, which is not allowed",
}
OPTIONS = ("--profile", "small", "--set", "tables.tables.external_locations=file:/")
"""The kit gives some tables and views a `file:` location, which the catalog otherwise rejects."""


def run_kit(variables: dict[str, str], reports: Path) -> dict[str, list[str]]:
    """Runs the kit, and returns the names of its tests by outcome."""
    uri = variables["PYICEBERG_CATALOG__DEFAULT__URI"]
    properties = ["-Drck.local=false", f"-Duri={uri}/", "-Drck.requires-namespace-create=true"]
    selectors = [f"--select-class=org.apache.iceberg.rest.{name}" for name in CLASSES]
    launcher = ["org.junit.platform.console.ConsoleLauncher", "execute", "--details=none", f"--reports-dir={reports}"]
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", "build/iceberg/lib/*", *properties, *launcher, *selectors]
    subprocess.run(command, env=os.environ | variables | {"AWS_EC2_METADATA_DISABLED": "true"}, check=False)
    outcomes: dict[str, list[str]] = {"passed": [], "skipped": [], "failed": []}
    for case in ET.parse(reports / "TEST-junit-jupiter.xml").iter("testcase"):
        tags = {child.tag for child in case}
        outcome = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
        outcomes[outcome].append(case.attrib["name"])
    return outcomes


def main() -> int:
    """Returns 0 if exactly the expected tests fail or skip themselves."""
    with tempfile.TemporaryDirectory() as name:
        with closing(OrreryCluster(Path(name, "cluster"), services="tables", options=OPTIONS)) as cluster:
            outcomes = run_kit(json.loads(cluster.command("env", "--json")), Path(name, "reports"))
    for test in outcomes["failed"]:
        print(f"failed: {test}: {EXPECTED_FAILURES.get(test, 'UNEXPECTED')}")
    print(", ".join(f"{len(tests)} {outcome}" for outcome, tests in outcomes.items()))
    counts = sum(map(len, outcomes.values())), len(outcomes["skipped"])
    return int(counts != (TESTS, OWN_SKIPS) or sorted(outcomes["failed"]) != sorted(EXPECTED_FAILURES))


if __name__ == "__main__":
    sys.exit(main())
