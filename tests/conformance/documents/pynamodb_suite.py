"""Runs PynamoDB's integration tests against a temporary cluster: `make pynamodb-tests PYNAMODB=DIR`."""

import subprocess
import sys
from pathlib import Path

from tests.conformance.clients import ROOT
from tests.conformance.documents.third_party import temporary_cluster

PYTHON = ROOT / "build" / "pynamodb" / "bin" / "python"
NEEDS_REGIONS = "tests/integration/test_transaction_integration.py::test_transact_write__error__different_regions"
"""A test with tables in two regions, which the recorded run does not include."""


def main(directory: str) -> int:
    checkout = Path(directory).resolve()
    if not directory or not (checkout / "pynamodb").is_dir():
        sys.exit("PYNAMODB must be a checkout of pynamodb/PynamoDB at 2f8e8bb")
    with temporary_cluster() as environment:
        environment["PYNAMODB_INTEGRATION_TEST_DDB_URL"] = environment["AWS_ENDPOINT_URL_DYNAMODB"]
        options = ["-q", "--tb=short", "-p", "no:cacheprovider", "--deselect", NEEDS_REGIONS]
        command = [str(PYTHON), "-m", "pytest", *options, "tests/integration"]
        return subprocess.run(command, cwd=checkout, env=environment, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
