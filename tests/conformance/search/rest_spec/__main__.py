"""Runs the document and search tests of Elasticsearch 7.10.2's YAML suite: `make search-rest-tests`.

Only the tests that OpenSearch passes count. The first run finds them, and saves their names in the build directory.
"""

import argparse
import json
import re
from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any, NamedTuple
from zipfile import ZipFile

import yaml

from bench.search.servers import opensearch, orrery
from tests.conformance.clients import ROOT
from tests.conformance.search.rest_spec.steps import Session, StepFailed, send

ARCHIVE = ROOT / "build/rest-spec/lib/rest-api-spec-7.10.2.jar"
PEER_RESULTS = ROOT / "build/rest-spec/opensearch.json"
VERSION = (7, 10, 2)
FAILURES_MAX = 42
FOLDERS = (
    "bulk", "count", "create", "delete", "exists", "explain", "field_caps", "get", "get_source", "index", "mget", "mlt",
    "msearch", "mtermvectors", "range", "scroll", "search", "search.aggregation", "search.highlight",
    "search.inner_hits", "search_shards", "suggest", "termvectors", "update",
)  # fmt: skip


class Test(NamedTuple):
    name: str
    steps: list[dict[str, Any]]
    teardown: list[dict[str, Any]]


class _Loader(yaml.CSafeLoader):
    """Reads YAML as the suite's Java parser does: dates and times are strings, and `1e3` is a number."""


_Loader.yaml_implicit_resolvers = {
    first: [(tag, pattern) for tag, pattern in resolvers if tag.endswith((":bool", ":null"))]
    for first, resolvers in yaml.SafeLoader.yaml_implicit_resolvers.items()
}
_Loader.add_implicit_resolver("tag:yaml.org,2002:int", re.compile(r"[-+]?(0|[1-9][0-9]*)$"), "+-0123456789")
_Loader.add_implicit_resolver(
    "tag:yaml.org,2002:float",
    re.compile(r"[-+]?([0-9]+\.[0-9]*|\.[0-9]+|[0-9]+(?=[eE]))([eE][-+]?[0-9]+)?$"),
    "+-.0123456789",
)


def _is_skipped(step: dict[str, Any]) -> bool:
    def parse(text: str, default: int) -> tuple[int, ...]:
        return tuple(map(int, text.strip().split("."))) if text.strip() else (default,)

    versions = str(step.get("skip", {}).get("version", "")).strip()
    ranges = [each.partition("-") for each in versions.split(",") if "-" in each]
    return versions == "all" or any(parse(low, 0) <= VERSION <= parse(high, 99) for low, _, high in ranges)


def load_tests(archive: ZipFile) -> Iterator[Test]:
    for path in sorted(archive.namelist()):
        file = path.removeprefix("rest-api-spec/test/")
        if file.endswith(".yml") and file.partition("/")[0] in FOLDERS:
            documents = filter(None, yaml.load_all(archive.read(path), _Loader))
            sections = {name: steps for document in documents for name, steps in document.items()}
            setup = sections.pop("setup", [])
            teardown = sections.pop("teardown", [])
            for name, steps in sections.items():
                if not any(map(_is_skipped, setup + steps)):
                    yield Test(f"{file.removesuffix('.yml')}: {name}", setup + steps, teardown)


def run_test(address: str, apis: dict[str, Any], test: Test) -> str:
    """Returns the reason of a failure, or an empty string. It deletes all indexes and templates afterward."""
    session = Session(address, apis)
    reason = ""
    for steps in (test.steps, test.teardown):
        try:
            for step in steps:
                session.run(step)
        except StepFailed as error:
            reason = reason or str(error)
    for target in ("/*?expand_wildcards=all", "/_template/*", "/_index_template/*", "/_search/scroll/_all"):
        send(address, "DELETE", target)
    if "cluster.put_settings" in str(test.steps):
        send(address, "PUT", "/_cluster/settings", b'{"transient": {"*": null}, "persistent": {"*": null}}')
    return reason


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="run only the tests whose names match this expression")
    parser.add_argument("--address", help="the HOST:PORT of a disposable server, all of whose indexes are deleted")
    arguments = parser.parse_args()
    with ZipFile(ARCHIVE) as archive:
        files = [name for name in archive.namelist() if re.fullmatch(r"rest-api-spec/api/.+\.json", name)]
        apis = {name: api for file in files for name, api in json.loads(archive.read(file)).items()}
        tests = list(load_tests(archive))
    if not PEER_RESULTS.exists():
        with opensearch() as peer:
            PEER_RESULTS.write_text(
                json.dumps({test.name: run_test(peer.address, apis, test) for test in tests}, indent=1)
            )
    peer_failures = json.loads(PEER_RESULTS.read_text())
    tests = [test for test in tests if not peer_failures[test.name] and re.search(arguments.pattern, test.name)]
    passed = 0
    with nullcontext() if arguments.address else orrery() as server:
        for test in tests:
            if reason := run_test(server.address if server else arguments.address, apis, test):
                print(f"FAILED {test.name}\n    {reason[:300]}")
            passed += not reason
    print(f"{passed} passed of the {len(tests)} tests that OpenSearch passes")
    return int(not tests or len(tests) - passed > (0 if arguments.pattern else FAILURES_MAX))


if __name__ == "__main__":
    raise SystemExit(main())
