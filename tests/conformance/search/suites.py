"""Runs the test suites of opensearch-py, django-modelsearch and django-haystack, from checkouts, against a cluster.

A suite passes if only tests in `known_failures.txt` fail, and at least 95% of the tests that ran pass. The suite of
django-haystack also runs against OpenSearch, and the tests that fail there may fail too. It needs GDAL and GEOS.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from bench.search.servers import opensearch
from tests.conformance.clusters import OrreryCluster

PYTHON = str(Path("build/search-suites/bin/python").absolute())
GDAL_LIBRARIES = str(Path("build/gdal/lib").absolute())
SERVER_TESTS = "test_opensearchpy/test_server"
NEED_SCRIPTS = "update_script or retry_on_conflict or conflicting_version or return_doc_meta or with_script"
PYTEST = ["pytest", "-q", "--tb=line", "-o", "addopts=", "-p", "no:cacheprovider", "-rfE"]
HAYSTACK = [*PYTEST, "--ds", "test_haystack.settings", "test_haystack/elasticsearch7_tests", "--disable-warnings"]
HAYSTACK += ["-k", "not test_non_silent"]  # That test connects to another host.
PASSED_SHARE_MIN = 0.95
DJANGO_FAILURES = ("FAIL: ", "ERROR: ", "UNEXPECTED SUCCESS: ")
KNOWN_FAILURES = {
    line.partition(": ")[0]
    for line in Path(__file__).with_name("known_failures.txt").read_text().splitlines()
    if not line.startswith("#")
}


def _counts(summary: str, pattern: str) -> int:
    return sum(map(int, re.findall(pattern, summary)))


def parse_pytest(output: str) -> tuple[int, set[str]]:
    """Returns the number of passed tests and the names of the failed tests."""
    lines = output.splitlines()
    failed = {line.split()[1].rpartition("/")[2] for line in lines if line.startswith(("FAILED ", "ERROR "))}
    return _counts(lines[-1] if lines else "", r"\b(\d{1,9}) passed"), failed


def parse_django(output: str) -> tuple[int, set[str]]:
    """Returns the number of passed tests and the names of the failed tests. Expected failures count as neither."""
    lines = output.splitlines()
    failed = {line.split()[1 + line.startswith("U")] for line in lines if line.startswith(DJANGO_FAILURES)}
    summary = "".join(line for line in lines if line.startswith(("Ran ", "OK", "FAILED (")))
    excluded = _counts(summary, r"(?:skipped|expected failures)=(\d{1,9})")
    return max(0, _counts(summary, r"Ran (\d{1,9})") - excluded - len(failed)), failed


def is_acceptable(passed: int, failed: set[str]) -> bool:
    return passed > 0 and failed <= KNOWN_FAILURES and passed >= PASSED_SHARE_MIN * (passed + len(failed))


def _run(path: str, command: list[str], url: str) -> str:
    """Runs a module in a checkout, and prints and returns its output. Exits if the suite did not run."""
    environment = {"OPENSEARCH_URL": url, "TEST_ELASTICSEARCH_1_URL": f"{url}/", "SEARCH_BACKEND": "opensearch3"}
    environment["LD_LIBRARY_PATH"] = GDAL_LIBRARIES
    result = subprocess.run(
        [PYTHON, "-m", *command],
        cwd=path,
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    )
    print(result.stdout)
    if result.returncode not in (0, 1):
        raise SystemExit(f"{path}: the suite exited with status {result.returncode}")
    return result.stdout


def main(opensearch_py: str, modelsearch: str, haystack: str = "") -> int:
    client = [*PYTEST, "-k", f"not ({NEED_SCRIPTS})", f"{SERVER_TESTS}/test_helpers", f"{SERVER_TESTS}/test_clients.py"]
    django = ["django", "test", "--settings", "modelsearch.test.settings", "modelsearch.tests.test_opensearch3_backend"]
    suites = (
        (opensearch_py, client, parse_pytest),
        (modelsearch, django, parse_django),
        (haystack, HAYSTACK, parse_pytest),
    )
    if not (opensearch_py or modelsearch or haystack):
        raise SystemExit("set OPENSEARCH_PY, MODELSEARCH or HAYSTACK to the directory of a checkout")
    status = 0
    summary = []
    peer_failed = set[str]()
    if haystack:
        with opensearch() as peer:
            passed, peer_failed = parse_pytest(_run(haystack, HAYSTACK, f"http://{peer.address}"))
        summary.append(f"{haystack} on OpenSearch: {passed} passed, {len(peer_failed)} failed: {sorted(peer_failed)}")
        status |= passed < PASSED_SHARE_MIN * (passed + len(peer_failed))
    with tempfile.TemporaryDirectory() as folder, closing(OrreryCluster(Path(folder), services="search")) as cluster:
        url = json.loads(cluster.command("env", "--json"))["OPENSEARCH_URL"]
        for path, command, parse in (each for each in suites if each[0]):
            passed, failed = parse(_run(path, command, url))
            unexpected = sorted(failed - peer_failed - KNOWN_FAILURES)
            summary.append(f"{path} on Orrery: {passed} passed, {len(failed)} failed; unexpected: {unexpected}")
            status |= not is_acceptable(passed, failed - peer_failed)
    print(*summary, sep="\n")
    return status


if __name__ == "__main__":
    raise SystemExit(main(*sys.argv[1:]))
