"""RFC 9111 conformance: runs Mark Nottingham's http-cache-tests through a gateway.

Each test checks which requests the cache serves itself. The published package predates the RFC and expects some
behavior that has since changed. `CACHE_TESTS=DIR` runs a newer checkout of http-tests/cache-tests; according to its
results, Squid passes 262 of its 365 tests, Varnish 218 and nginx 203.
"""

import base64
import hashlib
import os
import tarfile
from fnmatch import fnmatch
from pathlib import Path

import pytest

from tests.conformance.clients import BUILD_DIR, build_or_skip, run_session
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.unit.free_ports import free_port

HERE = Path(__file__).parent
VERSION = "0.4.5"
PASSED_MIN = {350: 261, 365: 313}
"""Minimum number of passing tests, by size of the suite."""
EXPECTED_FAILURES = {
    "RFC 9111 says otherwise since: Age that is no number is ignored, Expires that is no date is over, a 304 changes"
    " all fields but the length": "age-parse-* freshness-expires-* 304-etag-update-response-*",
    "Surrogate-Control is not spoken, but its successor, CDN-Cache-Control": "surrogate-*",
    "Warning is obsolete": "stale-warning-*",
    "the published copy wants a reply from a server that has closed the connection": "stale-close-*",
    "cookies go to the client alone for which they were set": "headers-store-Set-Cookie",
    "parts of replies are not stored": "partial-store-partial-*",
    "lifetimes that are no numbers are over, and the first of two counts": "freshness-max-age-* cdn-max-age-case-*",
    "what says no lifetime may be for one user, and is not kept": "heuristic-*-cached heuristic-delta-*"
    " other-heuristic-* pragma-response-no-cache-heuristic cc-resp-no-cache-revalidate",
    "tags without quotes, or in Latin letters that Node's client encodes otherwise": "conditional-etag-*unquoted"
    " conditional-etag-strong-respond-obs-text",
    "a reply without Last-Modified counts as changed at its Date": "conditional-lm-fresh-no-lm",
    "unknown transfer encodings are refused": "headers-store-Transfer-Encoding",
    "what is not done, since few servers would gain by it": "conditional-etag-vary-headers-mismatch head-410-update"
    " method-POST other-age-delay vary-normalise-lang-select",
}
"""Name patterns of the expected failures, by reason."""
SHA512 = "DjuwN9nUZXLTW+wav1LRESCZNVxl8SshwOy4z1pxuWbWt5/ay6sM9QQ1lebBaDO6P1IMBoK6mdf+PuVP/QNL8A=="

pytestmark = pytest.mark.rotating


@pytest.fixture
def tests() -> Path:
    """The directory of the test suite. Skips the test if the suite is unavailable."""
    if given := os.environ.get("CACHE_TESTS"):
        return Path(given).resolve()
    folder = BUILD_DIR / f"http-cache-tests-{VERSION}"
    if not folder.exists():
        BUILD_DIR.mkdir(parents=True, exist_ok=True)
        build_or_skip("npm", "pack", "--silent", f"http-cache-tests@{VERSION}", folder=BUILD_DIR)
        packed = folder.with_name(f"{folder.name}.tgz")
        assert hashlib.sha512(packed.read_bytes()).digest() == base64.b64decode(SHA512)
        with tarfile.open(packed) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Python 3.11.2 has no filters.
            archive.extractall(folder)
    return folder / "package"


def test_http_cache(tests: Path, tmp_path: Path) -> None:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    port = free_port()
    routes = tmp_path / "routes.toml"
    routes.write_text(
        f'upstreams.tests.addresses = ["127.0.0.1:{port}"]\n[[routes]]\npath = "/*"\nupstream = "tests"\ncache = {{}}\n'
    )
    options = ("--set", f"gateway.routes_file={routes}")
    cluster = OrreryCluster(tmp_path / "cluster", services="gateway", options=options)
    try:
        session = ["node", str(HERE / "http_cache_session.mjs"), str(tests), str(port)]
        results = run_session(session, f"http://{cluster.gateway_addresses[0]}", within_s=110)
    finally:
        cluster.close()
    failed = {test: outcome for test, outcome in results.items() if outcome != "ok"}
    explained = " ".join(EXPECTED_FAILURES.values()).split()
    new = {test: outcome for test, outcome in failed.items() if not any(fnmatch(test, each) for each in explained)}
    assert not new, "\n".join(f"{test}: {outcome}" for test, outcome in new.items())
    assert len(results) - len(failed) >= PASSED_MIN[len(results)], "\n".join(failed)
